//go:build linux

package kubelab

import (
	"fmt"
	"strings"
)

// Settings are the keys that the section cluster of an inventory needs for fresh hosts. The package comment says why.
const Settings = `  allowCgroupV1: true
  kubeProxy: {conntrackMaxPerCore: 0, conntrackMin: 0}
  containerd:
    extraToml: |
      [plugins."io.containerd.grpc.v1.cri"]
      restrict_oom_score_adj = true
`

// TutorialInventory returns an inventory like that of the Kubernetes tutorial, for fresh hosts with [Options.Routed].
func (w *World) TutorialInventory(hosts ...string) string {
	var text strings.Builder
	fmt.Fprintf(&text, `cluster:
  name: planet
  version: %q
  source: packages
  packageRepository: https://%s
%ssites:
  - {name: site10, mesh: node}
  - {name: site20, mesh: node}
hosts:
`, w.assets.release.minor, repositoryName, Settings)
	for _, name := range hosts {
		text.WriteString(w.TutorialHost(name))
	}
	return text.String()
}

// TutorialHost returns the line of a host in [World.TutorialInventory]. The host at 192.168.X.Y has the node address
// 10.77.X.Y, and is a control plane if its name begins with "master".
func (w *World) TutorialHost(name string) string {
	role := "worker"
	login := "user: " + SudoUser + ", sudo: true"
	switch {
	case strings.HasPrefix(name, "master"):
		role = "control-plane"
	case name == loadBalancer:
		role = "loadbalancer"
		login = "user: root"
	}
	address := w.Host(name).Addr()
	return fmt.Sprintf("  - {name: %s, site: site%d, nodeIP: 10.77.%[2]d.%d, roles: [%s], ssh: {address: %v, %s}}\n",
		name, address.As4()[2], address.As4()[3], role, address, login)
}
