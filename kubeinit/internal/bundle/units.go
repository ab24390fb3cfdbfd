package bundle

// The names of the units that a bundle can have.
const (
	KubeletUnit    = "kubelet.service"
	DropIn         = "10-kubeadm.conf" // of the kubelet, as kubeadm wants it
	ContainerdUnit = "containerd.service"
)

// Units are kubeinit's own texts of units, by name, for those who bring none. The
// names of variables and files in the drop-in are those that kubeadm writes and
// its packages ship; the kubelet ends at once, and is started again, until kubeadm
// has written them. containerd is found where kubeinit puts it.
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
