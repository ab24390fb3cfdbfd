package draft

import (
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Text returns the inventory as a file with comments.
func (d *Draft) Text() []byte {
	var b strings.Builder
	line := func(format string, args ...any) { fmt.Fprintf(&b, format+"\n", args...) }
	b.WriteString(yamldoc.Modeline("inventory"))
	line("# Written by kubeinit init. Names, sites and addresses are easy to change only before the first kubeinit apply.")
	line("cluster:")
	line("  name: %q", d.name)
	line("  version: %q", inventory.DefaultVersion)
	line("  source: packages")
	line("  packageRepository: https://pkgs.k8s.io")
	line("  encryptSecrets: true")
	if len(d.NoQueues) == 0 {
		line("  networkPolicy: true # without this key, the API refuses NetworkPolicies")
	}
	if d.BackupKey != "" {
		line("  backup: {recipients: [%s]} # each control plane saves a backup every day", d.BackupKey)
	}
	line("  podSupernet: %s # no host, not even a later one, may have a network in this range", d.podSupernet)
	if d.services != inventory.DefaultServiceSubnet() {
		line("  serviceSubnet: %s # a host has a route into the default range", d.services)
	}
	if len(d.APIs) == 0 {
		line("  # Kubernetes answers only in the mesh. For kubectl, write [api], and add the address of a control plane.")
		line("  expose: []")
		line("  # externalNames: [ADDRESS]")
	} else {
		line("  # The API (TCP 6443) answers at externalNames, for kubectl. With [], Kubernetes answers only in the mesh.")
		line("  expose: [api]")
		line(`  externalNames: ["%s"]`, strings.Join(d.APIs, `", "`))
	}
	line("\n# Hosts share a site if the RTT between them is low. Each host joins the mesh itself, and needs UDP port 17946.")
	line("sites:")
	for _, name := range d.sites {
		line("  %s", siteItem(name))
	}
	line("\n# nodeIP is the address that a host gets in the mesh. Three control planes in one site give high availability.")
	line("hosts:")
	for _, h := range d.hosts {
		line("  %s", hostItem(h))
	}
	return []byte(b.String())
}

func siteItem(name string) string { return "- {name: " + name + ", mesh: node}" }

func hostItem(h inventory.Host) string {
	var roles []string
	for _, r := range h.Roles {
		roles = append(roles, string(r))
	}
	return fmt.Sprintf("- {name: %s, site: %s, nodeIP: %s, roles: [%s], ssh: {%s}}",
		h.Name, h.Site, h.NodeIP, strings.Join(roles, ", "), sshText(h.SSH))
}

func sshText(s inventory.SSH) string {
	text := fmt.Sprintf("address: %q", s.Address)
	if !s.PortOmitted {
		text += fmt.Sprintf(", port: %d", s.Port)
	}
	if !s.UserOmitted {
		text += fmt.Sprintf(", user: %q", s.User)
	}
	if s.Sudo {
		text += ", sudo: true"
	}
	return text
}
