package firewall

import (
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Ports of a cluster (TCP; kubernetes.io, "Ports and Protocols").
const (
	APIPort        = 6443
	EtcdClientPort = 2379
	EtcdPeerPort   = 2380
	KubeletPort    = 10250
	ProxyPort      = 7443 // of kubeinit's own API proxy
	kubeProxyPort  = 10256
	controllerPort = 10257
	schedulerPort  = 10259
)

// ProbePort is the UDP port of the probe agents, with which kubeinit check measures the paths between hosts. It has the
// number of the API proxy's TCP port, so that firewalls need no further port number.
const ProbePort = ProxyPort

// MeshPort is the UDP port of gateways (overlay.DefaultPort).
const MeshPort = 17946

// Service is a TCP port of the cluster, with the hosts that serve it and the hosts that connect to it.
type Service struct {
	Port uint16
	Name string
	// processes are prefixes of the names of the processes that may hold the port. A full name would not match: the kernel
	// keeps only 15 bytes of a name, and the name of kubeinit's binary ends with a hash.
	processes []string
	// Serves reports whether a host listens on the port.
	Serves func(*inventory.Inventory, *inventory.Host) bool
	// neededBy reports whether a host connects to the port on other hosts. It is nil for a port that is only used locally.
	neededBy func(*inventory.Host) bool
	// pods says that pods also connect to the port, from their own addresses.
	pods bool
}

func controlPlaneServes(_ *inventory.Inventory, h *inventory.Host) bool { return h.IsControlPlane() }

func nodeServes(_ *inventory.Inventory, h *inventory.Host) bool { return h.IsNode() }

// balances returns a Service.Serves function for the API endpoint. The function selects the load balancers that are not
// control planes, if the cluster's endpoint has the given mode.
func balances(mode inventory.Endpoint) func(*inventory.Inventory, *inventory.Host) bool {
	return func(i *inventory.Inventory, h *inventory.Host) bool {
		return h.Is(inventory.LoadBalancer) && !h.IsControlPlane() && endpoint(i) == mode
	}
}

// endpoint returns the mode of the cluster's API endpoint. Every value other than HAProxy means kubeinit's own proxy.
func endpoint(i *inventory.Inventory) inventory.Endpoint {
	if i.Cluster.Endpoint == inventory.EndpointHAProxy {
		return inventory.EndpointHAProxy
	}
	return inventory.EndpointProxy
}

// Services returns all TCP ports of a cluster. ProxyPort has two entries: a load balancer serves the other hosts, whereas
// a node serves only itself.
func Services() []Service {
	all, controlPlanes := (*inventory.Host).InCluster, (*inventory.Host).IsControlPlane
	return []Service{
		{Port: EtcdClientPort, Name: "etcd clients", processes: []string{"etcd"}, Serves: controlPlaneServes, neededBy: controlPlanes},
		{Port: EtcdPeerPort, Name: "etcd members", processes: []string{"etcd"}, Serves: controlPlaneServes, neededBy: controlPlanes},
		{Port: APIPort, Name: "API server", processes: []string{"kube-apiserver"}, Serves: controlPlaneServes, neededBy: all, pods: true},
		{Port: APIPort, Name: "API endpoint", processes: []string{"haproxy"}, Serves: balances(inventory.EndpointHAProxy), neededBy: all, pods: true},
		{Port: ProxyPort, Name: "API proxy", processes: []string{"kubeinit"}, Serves: balances(inventory.EndpointProxy), neededBy: all},
		{Port: ProxyPort, Name: "API proxy", processes: []string{"kubeinit"}, Serves: nodeServes},
		{Port: KubeletPort, Name: "kubelet", processes: []string{"kubelet"}, Serves: nodeServes, neededBy: controlPlanes, pods: true},
		{Port: kubeProxyPort, Name: "kube-proxy health", processes: []string{"kube-proxy"}, Serves: nodeServes},
		{Port: controllerPort, Name: "controller manager", processes: []string{"kube-controller"}, Serves: controlPlaneServes},
		{Port: schedulerPort, Name: "scheduler", processes: []string{"kube-scheduler"}, Serves: controlPlaneServes},
	}
}

// MayHold reports whether a process of this name is the expected listener on the port.
func (s *Service) MayHold(process string) bool {
	return slices.ContainsFunc(s.processes, func(p string) bool { return strings.HasPrefix(process, p) })
}

// ListenPorts are the ports of a host that other hosts need, ascending.
func ListenPorts(i *inventory.Inventory, h *inventory.Host) []uint16 { return DialPorts(i, nil, h) }

// DialPorts returns the ports on which the host from connects to the host to, ascending. A nil from stands for all other hosts.
func DialPorts(i *inventory.Inventory, from, to *inventory.Host) []uint16 {
	var ports []uint16
	for _, s := range Services() {
		if s.neededBy != nil && s.Serves(i, to) && (from == nil || s.neededBy(from)) {
			ports = append(ports, s.Port)
		}
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}
