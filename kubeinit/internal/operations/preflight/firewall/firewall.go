// Package firewall derives the rules that a cluster needs from its inventory, for nftables, iptables, ufw, firewalld and VyOS.
// The package only produces text; the administrator applies the rules.
//
// A Service, in this package, is a TCP port of a cluster component such as etcd, and not a Kubernetes Service.
package firewall

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Kind is the language of rules.
type Kind string

// The languages that Render supports.
const (
	NFT       Kind = "nft"
	VyOS      Kind = "vyos"
	UFW       Kind = "ufw"
	Firewalld Kind = "firewalld"
)

// Render returns, for each host of the inventory, the rules that let in what the cluster needs, and that forward the
// traffic of pods and sites. The rules only accept packets, so they fit before any other rules. The kinds are:
//
//   - NFT: rules for the hosts, in a table inet filter with the chains input and forward
//   - UFW and Firewalld: commands for the hosts
//   - VyOS: commands for the router of each site (VyOS 1.4 or later), which forward the same traffic to its hosts
//
// Render fails only for an unknown kind.
func Render(inv *inventory.Inventory, kind Kind) (string, error) {
	switch kind {
	case NFT:
		return renderNFT(inv), nil
	case VyOS:
		return renderVyOS(inv), nil
	case UFW, Firewalld:
		return renderCommands(inv, kind), nil
	}
	return "", fmt.Errorf("firewall %q: want nft, ufw, firewalld or vyos", kind)
}

// Rule accepts packets. Empty fields mean any.
type Rule struct {
	Forward  bool // the rule is for packets that the host forwards, and not for packets to the host
	comment  string
	Protocol string // tcp, udp or icmp
	Port     uint16
	From, To []netip.Prefix
}

// listeners maps a port to the value of the inventory's cluster.expose that opens the port to clients outside the mesh.
// NodePorts need no entry, because connections to them are forwarded to pods.
var listeners = map[uint16]inventory.Listener{
	APIPort:       inventory.ExposeAPI,
	KubeletPort:   inventory.ExposeKubelet,
	kubeProxyPort: inventory.ExposeNodePorts,
}

// rulesOf returns all rules of one host. Other hosts appear as sources with their own addresses, not with their whole LANs.
func rulesOf(inv *inventory.Inventory, h *inventory.Host) []Rule {
	pods := PodRanges(inv)
	rules := serviceRules(inv, h, pods)
	if h.InCluster() {
		others := otherHosts(inv, h)
		if len(others) > 0 {
			rules = append(rules,
				Rule{comment: "measurements of kubeinit check", Protocol: "udp", Port: ProbePort, From: others},
				Rule{comment: "errors that path MTU discovery needs, and ping", Protocol: "icmp"})
		}
	}
	if h.Is(inventory.Gateway) {
		rules = append(rules, gatewayRules(inv, h)...)
	}
	if site := inv.Site(h.Site); site != nil && site.Mesh == inventory.MeshNode {
		rules = append(rules, MeshRule())
	}
	if h.IsNode() && len(pods) > 0 {
		rules = append(rules,
			Rule{Forward: true, comment: "from pods", From: pods},
			Rule{Forward: true, comment: "to pods", To: pods})
	}
	return Merge(rules)
}

// serviceRules returns the rules that open the TCP ports of the Services that a host serves. pods are the pod supernets.
//
// A port is open only to the hosts that need it, and to the pods if they need it. Two cases are open to any source: an
// exposed port of a mesh member, and the port of a load balancer that is not a node.
func serviceRules(inv *inventory.Inventory, h *inventory.Host, pods []netip.Prefix) []Rule {
	var rules []Rule
	isMeshMember := slices.Contains(inv.Members(), h)
	for _, s := range Services() {
		if !s.Serves(inv, h) {
			continue
		}
		if isMeshMember && inv.Cluster.Expose.Has(listeners[s.Port]) {
			rules = append(rules, Rule{comment: s.Name + ", which the inventory exposes", Protocol: "tcp", Port: s.Port})
			continue
		}
		if s.neededBy == nil {
			continue // The port is only used locally.
		}
		r := Rule{comment: s.Name, Protocol: "tcp", Port: s.Port}
		for i := range inv.Hosts {
			if o := &inv.Hosts[i]; o.Name != h.Name && o.InCluster() && s.neededBy(o) {
				r.From = append(r.From, netip.PrefixFrom(o.NodeIP, o.NodeIP.BitLen()))
			}
		}
		if s.pods {
			r.From = append(r.From, pods...)
		}
		if h.Is(inventory.LoadBalancer) && !h.IsNode() {
			r.comment = s.Name + ", also for clients outside of the cluster"
			r.From = nil
		}
		// A rule without sources accepts any source, which only a load balancer may do.
		if len(r.From) > 0 || h.Is(inventory.LoadBalancer) {
			rules = append(rules, r)
		}
	}
	return rules
}

// gatewayRules returns the rules with which a gateway connects its site to the other sites.
func gatewayRules(inv *inventory.Inventory, h *inventory.Host) []Rule {
	site := inv.Site(h.Site)
	if site == nil {
		return nil
	}
	var rules []Rule
	if site.Mesh == inventory.MeshMeshd {
		rules = append(rules, MeshRule())
	}
	own := append(slices.Clone(site.Prefixes), PodRanges(inv)...)
	return append(rules,
		Rule{Forward: true, comment: "from this site", From: own},
		Rule{Forward: true, comment: "to this site", To: own})
}

// MeshRule opens the UDP port of meshd.
func MeshRule() Rule {
	return Rule{comment: "the mesh, if meshd.yaml names no other port", Protocol: "udp", Port: MeshPort}
}

// PodRanges returns the pod supernet of each address family, or nil if kubeinit installs no pod network.
func PodRanges(inv *inventory.Inventory) []netip.Prefix {
	if inv.Cluster.CNI.Mode == inventory.CNINone {
		return nil
	}
	return slices.DeleteFunc([]netip.Prefix{inv.Cluster.PodSupernet, inv.Cluster.SecondPods}, func(p netip.Prefix) bool { return !p.IsValid() })
}

// otherHosts returns the addresses of all nodes and load balancers except h, as prefixes of full length.
func otherHosts(inv *inventory.Inventory, h *inventory.Host) []netip.Prefix {
	var others []netip.Prefix
	for i := range inv.Hosts {
		if o := &inv.Hosts[i]; o.Name != h.Name && o.InCluster() {
			others = append(others, netip.PrefixFrom(o.NodeIP, o.NodeIP.BitLen()))
		}
	}
	return others
}

// Merge drops each rule for a port that an earlier rule has opened to any source. It also sorts the sources of each rule
// in place, and removes duplicate sources.
func Merge(rules []Rule) []Rule {
	var out []Rule
	for _, r := range rules {
		slices.SortFunc(r.From, netip.Prefix.Compare)
		r.From = slices.Compact(r.From)
		alreadyOpen := slices.ContainsFunc(out, func(earlier Rule) bool {
			// A rule with port 0 is a forward or ICMP rule, and never replaces another rule. A nil From means any source.
			return earlier.Protocol == r.Protocol && earlier.Port == r.Port && earlier.Port != 0 && earlier.From == nil
		})
		if !alreadyOpen {
			out = append(out, r)
		}
	}
	return out
}

// FormatPrefixes formats prefixes, and omits the length of a single address.
func FormatPrefixes(list []netip.Prefix) []string {
	var out []string
	for _, p := range list {
		if p.IsSingleIP() {
			out = append(out, p.Addr().String())
		} else {
			out = append(out, p.String())
		}
	}
	return out
}
