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

// manifestBase is how long kubeadm waits for a control plane component whose manifest it has replaced, before scaling.
// It is kubeadm's default.
const manifestBase = 5 * time.Minute

// Upgrade returns the configuration of "kubeadm upgrade apply" and "kubeadm upgrade
// node", which is the same for all hosts and holds no secrets. c.Version is the target of the upgrade.
func Upgrade(c Cluster) ([]byte, error) {
	if err := c.check(); err != nil {
		return nil, err
	}
	common := upgradeNode{IgnorePreflightErrors: IgnoredPreflightErrors(c.Version, c.AllowCgroupV1), ImagePullPolicy: "IfNotPresent"}
	return documents(upgradeConfiguration{
		head:     head{v1beta4, "UpgradeConfiguration"},
		Apply:    upgradeApply{KubernetesVersion: c.Version.Tag(), upgradeNode: common},
		Node:     common,
		Timeouts: upgradeTimeouts{timeouts: scaledTimeouts(c.RTT), UpgradeManifests: scaled(manifestBase, c.RTT)},
	})
}

// ManifestVersion returns the Kubernetes version, such as "v1.37.2", from the tag of the kube-* image in a static pod
// manifest. It returns "" if the manifest has no such image.
func ManifestVersion(manifest []byte) string {
	m := manifestImage.FindSubmatch(manifest)
	if m == nil {
		return ""
	}
	return strings.ReplaceAll(string(m[1]), "_", "+") // a tag cannot contain "+", so it has "_" instead
}

var manifestImage = regexp.MustCompile(`(?m)^ *(?:- )?image: *"?[^ "]*/kube-[a-z-]+:(v[0-9][0-9A-Za-z._-]*)"?(?:@[^ ]*)? *$`)
