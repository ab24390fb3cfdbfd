package kubeadm

import (
	"maps"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Latency is how patient the cluster is with nodes behind slow or flapping
// links.
type Latency string

// The profiles. Kubernetes' own values suit links that are slow but steady; the
// others are for links that are away for tens of seconds now and then. Their
// figures are those of OpenShift's worker latency profiles.
const (
	LatencyDefault Latency = ""        // Kubernetes' own: 10 s, 50 s, 300 s; or what is there
	LatencyMedium  Latency = "medium"  // 20 s, 2 m, 60 s
	LatencyLow     Latency = "low"     // 1 m, 5 m, 60 s
	LatencyUsual   Latency = "default" // Kubernetes' own, also where it was another
)

// profile has how often kubelets report, after which silence a node is
// unreachable, and how long pods stay bound to it then. 0 leaves the default.
type profile struct{ report, grace, tolerate time.Duration }

var profiles = map[Latency]profile{
	LatencyDefault: {},
	LatencyUsual:   {},
	LatencyMedium:  {20 * time.Second, 2 * time.Minute, time.Minute},
	LatencyLow:     {time.Minute, 5 * time.Minute, time.Minute},
}

type kubeletConfiguration struct {
	head         `yaml:",inline"`
	CgroupDriver string         `yaml:"cgroupDriver"`
	FailCgroupV1 *bool          `yaml:"failCgroupV1,omitempty"`
	ResolvConf   string         `yaml:"resolvConf,omitempty"`
	Fields       map[string]any `yaml:",inline"` // which the cluster decides about
}

func (c Cluster) kubelet() kubeletConfiguration {
	out := kubeletConfiguration{
		head:         head{"kubelet.config.k8s.io/v1beta1", "KubeletConfiguration"},
		CgroupDriver: "systemd",
		ResolvConf:   c.ResolvConf,
	}
	if c.AllowCgroupV1 {
		out.FailCgroupV1 = new(bool)
	}
	out.Fields = c.kubeletFields()
	maps.DeleteFunc(out.Fields, func(_ string, v any) bool { return v == nil })
	return out
}

type kubeProxyConfiguration struct {
	head              `yaml:",inline"`
	Mode              string    `yaml:"mode"`
	DetectLocalMode   string    `yaml:"detectLocalMode"`
	ClusterCIDR       string    `yaml:"clusterCIDR"`
	Conntrack         conntrack `yaml:"conntrack,omitempty"`
	NodePortAddresses []string  `yaml:"nodePortAddresses,omitempty"`
}

type conntrack struct {
	MaxPerCore *int `yaml:"maxPerCore,omitempty"`
	Min        *int `yaml:"min,omitempty"`
}

// kubeProxy tells local from foreign traffic by the range of all pods: pods of
// other sites are none to be masqueraded either.
func (c Cluster) kubeProxy() kubeProxyConfiguration {
	mode := c.KubeProxy.Mode
	if mode == "" {
		mode = "nftables"
	}
	return kubeProxyConfiguration{
		head:              head{"kubeproxy.config.k8s.io/v1alpha1", "KubeProxyConfiguration"},
		Mode:              mode,
		DetectLocalMode:   "ClusterCIDR",
		ClusterCIDR:       both(c.PodSubnet, c.SecondPods),
		Conntrack:         conntrack{c.KubeProxy.ConntrackMaxPerCore, c.KubeProxy.ConntrackMin},
		NodePortAddresses: c.nodePortAddresses(),
	}
}

// nodePortAddresses makes both modes of kube-proxy alike. By default, NodePorts answer at all addresses in the mode iptables, and
// at the node's address in the mode nftables (kubernetes.io, "Virtual IPs and Service Proxies").
func (c Cluster) nodePortAddresses() []string {
	switch {
	case c.Exposed == nil:
		return nil
	case c.Exposed.Has(inventory.ExposeNodePorts):
		return []string{"0.0.0.0/0", "::/0"}
	}
	return []string{"primary"}
}

// Bases of the time-outs: kubeadm's own, but for etcd calls, where the
// promotion of a learner was seen to take 135 s over a WAN while kubeadm waits
// two minutes.
const (
	healthBase    = 4 * time.Minute
	apiCallBase   = time.Minute
	etcdCallBase  = 4 * time.Minute
	bootstrapBase = 5 * time.Minute

	// rttUnit is the round trip that doubles the time-outs, maxScale what they
	// grow to at most: beyond it a longer wait only hides a fault.
	rttUnit  = 100 * time.Millisecond
	maxScale = 4
)

func scaledTimeouts(rtt time.Duration) timeouts {
	return timeouts{
		ControlPlaneComponentHealthCheck: scaled(healthBase, rtt),
		KubeletHealthCheck:               scaled(healthBase, rtt),
		KubernetesAPICall:                scaled(apiCallBase, rtt),
		EtcdAPICall:                      scaled(etcdCallBase, rtt),
		TLSBootstrap:                     scaled(bootstrapBase, rtt),
		Discovery:                        scaled(bootstrapBase, rtt),
	}
}

// initTimeouts give an API call as much time as the start of the control plane, because kubeadm 1.37 creates the
// administrators' ClusterRoleBinding before it waits for the API server (cmd/phases/init/waitcontrolplane.go).
func initTimeouts(rtt time.Duration) timeouts {
	t := scaledTimeouts(rtt)
	t.KubernetesAPICall = t.ControlPlaneComponentHealthCheck
	return t
}

// scaled is a time-out for a cluster with such round trips.
func scaled(base, rtt time.Duration) string {
	rtt = min(max(rtt, 0), (maxScale-1)*rttUnit)
	d := base + base/time.Second*rtt*(time.Second/rttUnit)
	return ((d + 10*time.Second - 1) / (10 * time.Second) * (10 * time.Second)).String()
}
