package kubeadm

import (
	"maps"
	"slices"
	"strings"
)

// Labels that a node gets from its site.
const (
	RegionLabel = "topology.kubernetes.io/region"
	ZoneLabel   = "topology.kubernetes.io/zone"
)

// kubeletAllowedLabels are the labels under kubernetes.io and k8s.io that a kubelet accepts in --node-labels. It also
// accepts all labels under kubeletNamespaces.
var kubeletAllowedLabels = []string{
	"kubernetes.io/hostname", "kubernetes.io/arch", "kubernetes.io/os",
	"beta.kubernetes.io/arch", "beta.kubernetes.io/os", "beta.kubernetes.io/instance-type",
	"node.kubernetes.io/instance-type", RegionLabel, ZoneLabel,
	"failure-domain.beta.kubernetes.io/region", "failure-domain.beta.kubernetes.io/zone",
}

var kubeletNamespaces = []string{"kubelet.kubernetes.io", "node.kubernetes.io"}

// KubeletLabels divides labels into those that a kubelet may give its own node
// when it registers, and those that an administrator has to set afterwards,
// such as node-role.kubernetes.io/worker. Neither map is nil.
func KubeletLabels(labels map[string]string) (kubelet, administrator map[string]string) {
	kubelet, administrator = map[string]string{}, map[string]string{}
	for _, k := range slices.Sorted(maps.Keys(labels)) {
		if kubeletMaySet(k) {
			kubelet[k] = labels[k]
		} else {
			administrator[k] = labels[k]
		}
	}
	return kubelet, administrator
}

// kubeletMaySet reports whether a kubelet may set a label on its own node.
func kubeletMaySet(label string) bool {
	namespace, _, hasNamespace := strings.Cut(label, "/")
	reserved := within(namespace, "kubernetes.io") || within(namespace, "k8s.io")
	if !hasNamespace || !reserved {
		return true
	}
	if slices.Contains(kubeletAllowedLabels, label) {
		return true
	}
	return slices.ContainsFunc(kubeletNamespaces, func(n string) bool { return within(namespace, n) })
}

// within reports whether a DNS name is domain or a subdomain of it.
func within(name, domain string) bool {
	return name == domain || strings.HasSuffix(name, "."+domain)
}
