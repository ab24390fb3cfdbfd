package bundle

// The names of the units that a bundle can have.
const (
	KubeletUnit    = "kubelet.service"
	DropIn         = "10-kubeadm.conf" // kubeadm's drop-in for the kubelet
	ContainerdUnit = "containerd.service"
)

// Units are the default systemd units, by name. The drop-in uses the variables and files of kubeadm's packages. The
// kubelet exits and is restarted until kubeadm has written those files. The containerd unit names the path at which
// kubeinit installs containerd.
var Units = map[string]string{
	KubeletUnit: `[Unit]
Description=kubelet, the agent of Kubernetes on this node
Documentation=https://kubernetes.io/docs/
Wants=network-online.target
After=network-online.target

[Service]
ExecStart=/usr/bin/kubelet
Restart=always
RestartSec=10
StartLimitInterval=0

[Install]
WantedBy=multi-user.target
`,
	DropIn: `# What kubeadm init and kubeadm join write comes in through the first file;
# the second one is for people.
[Service]
Environment="KUBELET_KUBECONFIG_ARGS=--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf"
Environment="KUBELET_CONFIG_ARGS=--config=/var/lib/kubelet/config.yaml"
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
EnvironmentFile=-/etc/default/kubelet
ExecStart=
ExecStart=/usr/bin/kubelet $KUBELET_KUBECONFIG_ARGS $KUBELET_CONFIG_ARGS $KUBELET_KUBEADM_ARGS $KUBELET_EXTRA_ARGS
`,
	ContainerdUnit: `[Unit]
Description=containerd, the container runtime
Documentation=https://containerd.io
After=network.target local-fs.target

[Service]
Type=notify
ExecStartPre=-/sbin/modprobe overlay
ExecStart=/usr/local/bin/containerd
Restart=always
RestartSec=5
# Containers outlive a restart, and have cgroups and limits of their own.
KillMode=process
Delegate=yes
LimitNPROC=infinity
LimitCORE=infinity
TasksMax=infinity
OOMScoreAdjust=-999

[Install]
WantedBy=multi-user.target
`,
}
