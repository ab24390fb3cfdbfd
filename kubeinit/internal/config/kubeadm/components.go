package kubeadm

import (
	"maps"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Latency names a profile of timers that decide how long the control plane waits for nodes behind slow or flapping links.
type Latency string

// The profiles. The defaults of Kubernetes suit links that are slow but steady. The other profiles are for links that
// sometimes fail for tens of seconds, and have the values of OpenShift's worker latency profiles. The three values in
// each comment are report, grace and tolerate, as the type profile defines them.
const (
	LatencyUnset  Latency = ""        // a running cluster keeps its values; a new cluster gets the defaults: 10 s, 50 s, 300 s
	LatencyMedium Latency = "medium"  // 20 s, 2 m, 60 s
	LatencyLow    Latency = "low"     // 1 m, 5 m, 60 s
	LatencyUsual  Latency = "default" // the defaults of Kubernetes, even in a running cluster that has other values
)

// profile has the timers of a Latency. 0 keeps the default of Kubernetes.
type profile struct {
	report   time.Duration // how often a kubelet reports its node's status
	grace    time.Duration // how long a node may be silent before it counts as unreachable
	tolerate time.Duration // how long pods stay bound to an unreachable node
}

var profiles = map[Latency]profile{
	LatencyUnset:  {},
	LatencyUsual:  {},
	LatencyMedium: {20 * time.Second, 2 * time.Minute, time.Minute},
	LatencyLow:    {time.Minute, 5 * time.Minute, time.Minute},
}

type kubeletConfiguration struct {
	head         `yaml:",inline"`
	CgroupDriver string         `yaml:"cgroupDriver"`
	FailCgroupV1 *bool          `yaml:"failCgroupV1,omitempty"`
	ResolvConf   string         `yaml:"resolvConf,omitempty"`
	Fields       map[string]any `yaml:",inline"` // the fields of kubeletFields that have a value
}

// kubelet returns the KubeletConfiguration of a new cluster.
func (c Cluster) kubelet() kubeletConfiguration {
	out := kubeletConfiguration{
		head:         head{"kubelet.config.k8s.io/v1beta1", "KubeletConfiguration"},
		CgroupDriver: "systemd",
		ResolvConf:   c.ResolvConf,
	}
	if c.AllowCgroupV1 {
		out.FailCgroupV1 = new(bool) // an explicit false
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

// kubeProxy returns the KubeProxyConfiguration. kube-proxy recognises local traffic by the subnet of all pods and not
// by the node's range, because it must not masquerade pods of other sites either.
func (c Cluster) kubeProxy() kubeProxyConfiguration {
	mode := c.KubeProxy.Mode
	if mode == "" {
		mode = "nftables"
	}
	return kubeProxyConfiguration{
		head:              head{"kubeproxy.config.k8s.io/v1alpha1", "KubeProxyConfiguration"},
		Mode:              mode,
		DetectLocalMode:   "ClusterCIDR",
		ClusterCIDR:       dualStack(c.PodSubnet, c.SecondPods),
		Conntrack:         conntrack{c.KubeProxy.ConntrackMaxPerCore, c.KubeProxy.ConntrackMin},
		NodePortAddresses: c.nodePortAddresses(),
	}
}

// nodePortAddresses returns the addresses at which NodePorts answer, or nil for kube-proxy's default. Explicit values make
// both modes of kube-proxy behave alike. By default, NodePorts answer at all addresses in iptables mode, and at the
// node's address in nftables mode (kubernetes.io, "Virtual IPs and Service Proxies").
func (c Cluster) nodePortAddresses() []string {
	switch {
	case c.Exposed == nil: // the cluster has no rule for clients outside the mesh
		return nil
	case c.Exposed.Has(inventory.ExposeNodePorts): // clients outside the mesh may use NodePorts
		return []string{"0.0.0.0/0", "::/0"}
	}
	return []string{"primary"} // kube-proxy's word for the node's address
}

// kubeadm's time-outs grow with the largest round-trip time between two hosts, because a cluster may span a WAN.
// For example, 100 ms doubles each time-out, and 300 ms or more multiplies it by four.
//
// These are the time-outs before scaling. They are kubeadm's defaults, except for etcd calls. kubeadm waits two minutes
// for an etcd call, but the promotion of a learner was seen to take 135 s over a WAN.
const (
	healthBase    = 4 * time.Minute
	apiCallBase   = time.Minute
	etcdCallBase  = 4 * time.Minute
	bootstrapBase = 5 * time.Minute

	// rttUnit is the round-trip time that doubles the time-outs. maxScale is the largest factor, because a longer wait
	// only hides a fault.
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

// scaled formats the time-out base * (1 + rtt/rttUnit). It limits the factor to maxScale, and rounds up to 10 s.
func scaled(base, rtt time.Duration) string {
	const step = 10 * time.Second
	rtt = min(max(rtt, 0), (maxScale-1)*rttUnit)
	extra := base / time.Second * rtt * (time.Second / rttUnit) // base * rtt / rttUnit, without an overflow
	roundedUp := (base + extra + step - 1) / step * step
	return roundedUp.String()
}
