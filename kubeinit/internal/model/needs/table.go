package needs

// These are the source files in which kubeadm and kube-proxy state their requirements.
const (
	kubeadmPrograms = "kubernetes cmd/kubeadm/app/preflight/checks_linux.go, addExecChecks"
	kubeadmSystem   = "kubernetes/system-validators validators/types_unix.go, DefaultSysSpec"
	proxyKernel     = "kubernetes pkg/proxy/nftables/supported.go, NFTablesKubeProxyKernelVersion"
)

// table lists the needs of all releases from 1.34 on. It omits the program conntrack, because kube-proxy talks to the
// kernel directly since 1.32 (kubernetes#126952). It also omits ip, iptables, ethtool, socat, ebtables and tc, which
// kubeadm required until 1.32 (kubernetes#129131).
var table = []Need{
	{Kind: Program, Name: "containerd", Package: "containerd", Why: "kubelet runs containers with it", Source: "kubernetes.io/docs/setup/production-environment/container-runtimes"},
	{Kind: Program, Name: "containerd", Package: "containerd", Least: "1.6", Why: "kubelet needs CRI v1, which older versions lack", Source: "kubernetes#110618"},
	{
		// The kubelet of 1.38.0-rc.0 still falls back to its configured cgroup driver, which containerd 1 does not report.
		Kind: Program, Name: "containerd", Package: "containerd", Least: "2.0", From: 36, Advice: true,
		Why: "upstream no longer supports containerd 1", Source: "containerd RELEASES.md, kubernetes#139121",
	},
	{Kind: Program, Name: "runc", Package: "runc", Why: "containerd starts the containers with it", Source: "containerd docs/getting-started.md"},
	{Kind: Program, Name: "losetup", Package: "mount", Why: "kubelet attaches block volumes with it", Source: kubeadmPrograms},
	{Kind: Program, Name: "mount", Package: "mount", Why: "kubelet mounts volumes with it", Source: kubeadmPrograms},
	{Kind: Program, Name: "cp", Package: "coreutils", Why: "kubeadm copies the data of etcd with it", Source: kubeadmPrograms},

	{Kind: Kernel, Name: "Linux", Least: "4.19", Advice: true, Why: "kubeadm warns about older versions", Source: "kubernetes/system-validators validators/kernel_validator.go"},
	{
		Kind: Kernel, Name: "Linux", Least: "5.13", NFTables: true,
		Why: "kube-proxy in nftables mode fails on older versions", Source: proxyKernel,
	},

	{Kind: Module, Name: "overlay", Why: "containerd keeps images in layers with it", Source: "containerd docs/snapshotters"},
	{Kind: Module, Name: "br_netfilter", Why: "a Service reaches a pod on the caller's own host through it", Source: "kubernetes.io/docs/concepts/extend-kubernetes/compute-storage-net/network-plugins"},
	{Kind: Module, Name: "nf_conntrack", Why: "kube-proxy translates addresses with it", Source: "kubernetes pkg/proxy/conntrack"},
	{Kind: Module, Name: "nf_tables", NFTables: true, Why: "kube-proxy writes its rules there", Source: "kubernetes pkg/proxy/nftables"},

	{Kind: Controller, Name: "cpu", Why: "kubelet limits CPU time with it", Source: kubeadmSystem},
	{Kind: Controller, Name: "cpuset", Why: "kubelet assigns CPUs with it", Source: kubeadmSystem},
	{Kind: Controller, Name: "memory", Why: "kubelet limits memory with it", Source: kubeadmSystem},
	{Kind: Controller, Name: "pids", Why: "kubelet limits processes with it", Source: kubeadmSystem},
}

// PolicyModule is the kernel module that hands packets to the NetworkPolicy engine. Only a cluster with that engine needs it.
const PolicyModule = "nft_queue"
