package kube

import "github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"

// Paths on control planes.
const (
	// Dir has kubeadm's manifests, certificates and kubeconfigs.
	Dir = "/etc/kubernetes"
	// AdminConf is the administrator's kubeconfig.
	AdminConf = Dir + "/admin.conf"
	// KubeletConf is the kubeconfig of the kubelet, on every node.
	KubeletConf = Dir + "/kubelet.conf"
	// EtcdData is the data directory of the etcd member.
	EtcdData = "/var/lib/etcd"
	// DecisionsFile records how the cluster was built.
	DecisionsFile = journal.Dir + "/decisions.json"
)
