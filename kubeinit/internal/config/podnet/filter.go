package podnet

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// FilterChain is the chain of Table that has the rules of a Filter.
const FilterChain = "underlay"

// Filter is a firewall for a node that is itself a member of the mesh, such as a rented server. It keeps connections from
// outside the mesh away from the pods and from the listeners of Kubernetes. The zero Filter has no rules.
//
// Binding the listeners to the node's mesh address would not be enough. Linux accepts packets for that address on every
// interface, so any machine in the provider's LAN could connect. A filter also changes without a restart of a component.
type Filter struct {
	Address        netip.Addr // the node's address in the mesh
	Pods, Services netip.Prefix
	ControlPlane   bool
	Exposed        inventory.Exposure // the listeners that stay open to connections from outside the mesh
	// APIAddresses limit an exposed API to these addresses. Without any, it answers at all addresses.
	APIAddresses []netip.Addr
	// Interface is the name of meshd's interface; empty means meshd's default.
	Interface string
}

// defaultInterface is meshd's default (core.DefaultInterface).
const defaultInterface = "pm0"

// FilterOf returns the filter of a node. The filter is zero if the node's site has a gateway or no mesh, or if the cluster
// filters nothing (d.Exposed is nil).
func FilterOf(inv *inventory.Inventory, d plan.Decisions, h *inventory.Host) Filter {
	if d.Exposed == nil || inv.Site(h.Site).Mesh != inventory.MeshNode {
		return Filter{}
	}
	return Filter{
		Address: h.NodeIP, Pods: d.PodSupernet, Services: d.ServiceSubnet, ControlPlane: h.IsControlPlane(),
		Exposed: d.Exposed, APIAddresses: inv.Cluster.PrivateAPIAddresses(),
	}
}

// IsZero reports whether the filter has no rules.
func (f Filter) IsZero() bool { return !f.Address.IsValid() }

// The TCP ports of kubernetes.io, "Ports and Protocols". Load balancers in front of NodePorts probe kube-proxy's health port.
const (
	etcdPorts           = "2379-2380"
	apiPort             = "6443"
	kubeletPort         = "10250"
	kubeProxyHealthPort = "10256"
)

// chain returns the text of FilterChain, or "" for the zero Filter. The chain runs after destination NAT, whose priority
// is -100. It can therefore tell a Service from another program of the host, such as an sshd in the range of NodePorts.
// kube-proxy itself limits NodePorts to the node's address.
//
// The chain first accepts replies, and connections from the node itself, from its pods and from the mesh. It then drops
// other connections to pods, Services and the node's mesh address, and to each listener of Kubernetes that is not
// in f.Exposed.
//
// ownCNI says that the node has this package's pod network, so that all pods are behind Bridge. With another pod network,
// the chain accepts every connection to the node's mesh address or to a Service, and only closes the listeners.
func (f Filter) chain(ownCNI bool) string {
	if f.IsZero() {
		return ""
	}
	family := familyOf(f.Address)
	toCluster := fmt.Sprintf("ct original %s daddr { %s, %s }", family, f.Address, f.Services)
	rules := []string{
		"type filter hook prerouting priority -90; policy accept;",
		// The rule matches the direction and not the state "established", so that closing a port also cuts its open connections.
		"ct direction reply accept",
		`iifname "lo" accept`,
	}
	if ownCNI {
		toPods := fmt.Sprintf("ct original %s daddr %s", family, f.Pods)
		rules = append(rules, `iifname "`+Bridge+`" accept`)
		fromMesh := fmt.Sprintf(" iifname %q accept", cmp.Or(f.Interface, defaultInterface))
		rules = append(rules, toPods+fromMesh, toCluster+fromMesh)
		rules = append(rules, toPods+" drop", toCluster+" ct status dnat drop")
		// The lookup spares an address that the node also has on the interface of the packet.
		rules = append(rules, fmt.Sprintf("%s daddr %s fib daddr . iif type != local drop", family, f.Address))
	} else { // neither the interfaces nor the addresses of the pods are known
		rules = append(rules, toCluster+" accept")
	}
	closePorts := func(ports string, l inventory.Listener) {
		if !f.Exposed.Has(l) {
			rules = append(rules, "tcp dport "+ports+" fib daddr type local "+closedMark(l))
		}
	}
	if f.ControlPlane {
		closePorts(etcdPorts, "etcd")
		closePorts(apiPort, inventory.ExposeAPI)
		rules = append(rules, f.limitAPI()...)
	}
	closePorts(kubeletPort, inventory.ExposeKubelet)
	closePorts(kubeProxyHealthPort, inventory.ExposeNodePorts)
	return "\tchain " + FilterChain + " {\n\t\t" + strings.Join(rules, "\n\t\t") + "\n\t}\n"
}

// limitAPI returns the rules that close an exposed API at all addresses but f.APIAddresses.
func (f Filter) limitAPI() (rules []string) {
	if !f.Exposed.Has(inventory.ExposeAPI) || len(f.APIAddresses) == 0 {
		return nil
	}
	for _, a := range f.APIAddresses {
		rules = append(rules, fmt.Sprintf("%s daddr %s tcp dport %s accept", familyOf(a), a, apiPort))
	}
	return append(rules, "tcp dport "+apiPort+" fib daddr type local drop")
}

// familyOf returns nft's name of an address's family.
func familyOf(a netip.Addr) string {
	if a.Is6() {
		return "ip6"
	}
	return "ip"
}

// closedMark returns the end of the rule that closes a listener. Unfiltered finds the rule by this text.
func closedMark(l inventory.Listener) string { return fmt.Sprintf("drop comment %q", l) }

// Unfiltered returns the listeners of a node that are open to connections from outside the mesh. listing is nft's
// listing of FilterChain, and a listener is open if listing has no rule that closes it.
func Unfiltered(listing string, controlPlane bool) inventory.Exposure {
	return slices.DeleteFunc(inventory.Listeners(), func(l inventory.Listener) bool {
		runs := controlPlane || l != inventory.ExposeAPI
		return !runs || strings.Contains(listing, closedMark(l))
	})
}
