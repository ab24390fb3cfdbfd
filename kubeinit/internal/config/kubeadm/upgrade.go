package kubeadm

import (
	"regexp"
	"strings"
	"time"
)

type upgradeConfiguration struct {
	head     `yaml:",inline"`
	Apply    upgradeApply    `yaml:"apply"`
	Node     upgradeNode     `yaml:"node"`
	Timeouts upgradeTimeouts `yaml:"timeouts"`
}

type upgradeApply struct {
	KubernetesVersion string `yaml:"kubernetesVersion"`
	upgradeNode       `yaml:",inline"`
}

type upgradeNode struct {
	IgnorePreflightErrors []string `yaml:"ignorePreflightErrors,omitempty"`
	ImagePullPolicy       string   `yaml:"imagePullPolicy"`
	ImagePullSerial       bool     `yaml:"imagePullSerial"`
}

type upgradeTimeouts struct {
	timeouts         `yaml:",inline"`
	UpgradeManifests string `yaml:"upgradeManifests"`
}

// manifestBase is how long kubeadm waits for a part of the control plane that it has
// replaced: kubeadm's own.
const manifestBase = 5 * time.Minute

// Upgrade returns the configuration of "kubeadm upgrade apply" and "kubeadm upgrade
// node", which is the same for all hosts and holds no secrets. c has the version to
// which they lead.
func Upgrade(c Cluster) ([]byte, error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	pull := upgradeNode{IgnorePreflightErrors: IgnoredPreflightErrors(c.Version, c.AllowCgroupV1), ImagePullPolicy: "IfNotPresent"}
	return documents(upgradeConfiguration{
		head:     head{v1beta4, "UpgradeConfiguration"},
		Apply:    upgradeApply{KubernetesVersion: c.Version.Tag(), upgradeNode: pull},
		Node:     pull,
		Timeouts: upgradeTimeouts{timeouts: scaledTimeouts(c.RTT), UpgradeManifests: scaled(manifestBase, c.RTT)},
	})
}

// ManifestVersion is the version of the image in the manifest of a part of the control
// plane that has the version of Kubernetes, such as "v1.37.2"; empty if there is none.
func ManifestVersion(manifest []byte) string {
	m := manifestImage.FindSubmatch(manifest)
	if m == nil {
		return ""
	}
	return strings.ReplaceAll(string(m[1]), "_", "+") // tags have no plus
}

var manifestImage = regexp.MustCompile(`(?m)^ *(?:- )?image: *"?[^ "]*/kube-[a-z-]+:(v[0-9][0-9A-Za-z._-]*)"?(?:@[^ ]*)? *$`)
