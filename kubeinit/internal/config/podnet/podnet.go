// Package podnet generates the files of a pod network that needs no second encapsulation on top of the mesh. A node
// gets a CNI configuration, routes to the pods of the other nodes, and source NAT for traffic that leaves the mesh.
// The package also generates the routes for a site's gateway, and instructions for the operator of a site's router.
//
// A pod keeps its source address towards all pods, and towards LANs that have a route back. A node reaches the pods of
// its own site directly over the LAN. It reaches all other pods through the site's gateway, which announces one block
// of pod addresses for the whole site. Traffic to a node that the sender does not know yet also goes through the
// gateway. A node that is itself a member of the mesh announces its own pods, and has a [Filter].
//
//	pod ── pmpods0 (bridge) ── node ──┬── LAN ── node of the same site
//	                                  └── gateway of the site ═ mesh ═ gateway ── node
//
// The package runs no program and opens no file.
package podnet

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
)

// The names and marks by which kubeinit recognises its objects in the kernel.
const (
	Bridge = "pmpods0"
	Table  = "kubeinit-podnet" // nftables, family inet
	// RouteProtocol marks the routes (rtm_protocol). The kernel, iproute2 and FRRouting do not assign 110, and it
	// follows meshd's number.
	RouteProtocol = 110
	// RouteMetric gives precedence to an operator's own routes, and to the routes of a meshd on the same host (2048).
	RouteMetric = 2050
)

// TenantPlugin is the CNI plug-in of package isolation.
const TenantPlugin = "kubeinit-tenants"

// Files on a node.
const (
	ConflistFile = "/etc/cni/net.d/10-planetmesh.conflist"
	ScriptFile   = "/etc/kubeinit/podnet"
	TableFile    = "/etc/kubeinit/podnet.nft"
	RoutesFile   = "/etc/kubeinit/podnet.routes"
	ServiceFile  = "/etc/systemd/system/" + Service
	TimerFile    = "/etc/systemd/system/" + Timer
)

// The systemd units on a node. The caller must enable both, and start them after it has written or changed the files.
const (
	Service = "kubeinit-podnet.service"
	Timer   = "kubeinit-podnet.timer"
)

// Network is the pod network of a whole cluster.
type Network struct {
	// Cluster names the route sets on the gateways.
	Cluster string
	// Supernet covers the pod blocks of all sites, and Services is the subnet of the Services.
	Supernet, Services netip.Prefix
	// MTU is the largest packet that fits through the mesh, in bytes.
	MTU   int
	Sites []Site
	Nodes []Node
	// Lent names the nodes that their owners install. Pod traffic between a lent node and the other nodes of its site
	// goes through the gateway, so that no node needs new routes when another node joins or leaves.
	Lent map[string]bool
	// Tenants adds TenantPlugin to the CNI configuration.
	Tenants bool
	// Program is the path of kubeinit on the node whose files are written.
	Program string
	// Filter is the filter of the node whose files are written.
	Filter Filter
}

// Site is a place with LANs of its own.
type Site struct {
	Name string
	LANs []netip.Prefix
	// Block holds the ranges of all nodes of the site.
	Block netip.Prefix
	// Gateway is the LAN address of the host with meshd, or of the router, that forwards packets into the mesh. It is
	// the zero Addr if there is no mesh.
	Gateway netip.Addr
	// NodesAreMembers says that each node of the site is itself a member of the mesh. The site then has no gateway, and each
	// node's meshd routes to the pods of all other nodes.
	NodesAreMembers bool
	// NextHop replaces Gateway in the routes of nodes, unless it is the zero Addr.
	NextHop netip.Addr
	// Gateways are the addresses of all of the site's gateways with meshd. These hosts need no routes through NextHop.
	Gateways []netip.Addr
	// Masquerade says that the LANs' router may have no route to the pods, so pods reach the LANs with their node's address.
	Masquerade bool
}

// Node is a host that runs pods.
type Node struct {
	Name    string
	Site    string
	Address netip.Addr
	// Range has the addresses of the node's pods. It is a part of the site's block.
	Range netip.Prefix
}

// File is a file on a node.
type File struct {
	Path string
	Data []byte
	Mode fs.FileMode
}

// Files returns the files of a node, in the order in which the caller must write them. The CNI configuration is last,
// because it makes the node Ready. In a dual-stack cluster, second is the network of the second address family.
func Files(n Network, node string, second ...Network) ([]File, error) {
	var (
		routes []Route
		rules  []string
		pods   []netip.Prefix
	)
	for _, family := range append([]Network{n}, second...) {
		familyRoutes, err := Routes(family, node)
		if err != nil {
			return nil, err
		}
		me, _ := family.node(node) // Routes has checked that the node exists
		routes = append(routes, familyRoutes...)
		rules = append(rules, family.masqueradeRule(me))
		pods = append(pods, me.Range)
	}
	const ownCNI = true
	files := unitFiles(node, n.Program, routes, rules, n.Filter.chain(ownCNI))
	return append(files, File{ConflistFile, conflist(pods, n), 0o644}), nil
}

// FilesForOtherCNI is like [Files] for a node with another pod network. It omits the routes, the source NAT and the CNI
// configuration. The node gets the table even without rules, because a missing table shows that the ruleset was flushed.
func FilesForOtherCNI(node, program string, filter Filter) []File {
	const ownCNI = false
	return unitFiles(node, program, nil, nil, filter.chain(ownCNI))
}

// HasRules reports whether the content of a TableFile has source NAT rules, which [Files] writes and [FilesForOtherCNI] omits.
func HasRules(table []byte) bool { return bytes.Contains(table, []byte(" masquerade ")) }

// unitFiles returns the service, its timer, the script that the service runs, and the two files that the script loads.
func unitFiles(node, program string, routes []Route, natRules []string, filterChain string) []File {
	batch := renderRoutes(routes)
	ruleset, mark := renderTable(natRules, filterChain, batch)
	return []File{
		{RoutesFile, batch, 0o644},
		{TableFile, ruleset, 0o644},
		{ScriptFile, script(mark, node, program), 0o755},
		{ServiceFile, []byte(service), 0o644},
		{TimerFile, []byte(timer), 0o644},
	}
}

// Check returns every fault of the network, such as a range outside its block, overlapping prefixes, or an address
// that is in no LAN of its site.
func (n Network) Check() error {
	var errs []error
	require := func(ok bool, format string, args ...any) {
		if !ok {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	require(isSubnet(n.Supernet), "pod supernet %s: want a prefix without host bits", n.Supernet)
	require(isSubnet(n.Services), "service subnet %s: want a prefix without host bits", n.Services)
	// Every IPv4 host accepts packets of 576 bytes (RFC 791), and no IPv4 packet has more than 65535.
	require(n.MTU >= 576 && n.MTU <= 65535, "mtu %d: want 576 to 65535", n.MTU)
	for _, s := range n.Sites {
		hasNodes := slices.ContainsFunc(n.Nodes, func(h Node) bool { return h.Site == s.Name })
		withoutPods := s.Block == netip.Prefix{} && !hasNodes
		validBlock := isSubnet(s.Block) && contains(n.Supernet, s.Block)
		require(withoutPods || validBlock, "site %s: pod block %s is not inside %s", s.Name, s.Block, n.Supernet)
		require(!s.Gateway.IsValid() || s.inLAN(s.Gateway), "site %s: gateway %s is in none of its LANs", s.Name, s.Gateway)
		for _, p := range s.LANs {
			require(isSubnet(p), "site %s: %s: want a prefix without host bits", s.Name, p)
		}
	}
	names := map[string]bool{}
	for _, h := range n.Nodes {
		require(!names[h.Name], "node %s: appears twice", h.Name)
		names[h.Name] = true
		s, hasSite := n.site(h.Site)
		require(hasSite, "node %s: there is no site %q", h.Name, h.Site)
		if hasSite {
			isLentMember := n.Lent[h.Name] && s.NodesAreMembers
			require(s.inLAN(h.Address) || isLentMember, "node %s: address %s is in no LAN of site %s", h.Name, h.Address, h.Site)
		}
		// host-local needs a network, a gateway, a pod and a broadcast address.
		hasFourAddresses := h.Range.Bits() <= h.Range.Addr().BitLen()-2
		require(isSubnet(h.Range) && hasFourAddresses, "node %s: range %s: want room for pods", h.Name, h.Range)
		if hasSite {
			require(contains(s.Block, h.Range), "node %s: range %s is not inside %s of site %s", h.Name, h.Range, s.Block, h.Site)
		}
	}
	return errors.Join(append(errs, n.overlaps()...)...)
}

// overlaps returns an error for each pair of overlapping prefixes within three groups: the top-level networks (the pod
// supernet, the service subnet and the LANs), the blocks of the sites, and the ranges of the nodes.
func (n Network) overlaps() []error {
	type named struct {
		what   string
		prefix netip.Prefix
	}
	top := []named{{"the pod supernet", n.Supernet}, {"the service subnet", n.Services}}
	var blocks, ranges []named
	for _, s := range n.Sites {
		blocks = append(blocks, named{"the pod block of site " + s.Name, s.Block})
		for _, p := range s.LANs {
			top = append(top, named{"a LAN of site " + s.Name, p})
		}
	}
	for _, h := range n.Nodes {
		ranges = append(ranges, named{"the range of node " + h.Name, h.Range})
	}
	var errs []error
	for _, list := range [][]named{top, blocks, ranges} {
		for i, a := range list {
			for _, b := range list[i+1:] {
				if a.prefix.Overlaps(b.prefix) {
					errs = append(errs, fmt.Errorf("%s and %s overlap: %s, %s", a.what, b.what, a.prefix, b.prefix))
				}
			}
		}
	}
	return errs
}

// isSubnet reports whether p is a valid prefix that has no host bits and is not IPv4-mapped.
func isSubnet(p netip.Prefix) bool { return p.IsValid() && p == p.Masked() && !p.Addr().Is4In6() }

func contains(outer, inner netip.Prefix) bool {
	return outer.Overlaps(inner) && outer.Bits() <= inner.Bits()
}

func (s Site) inLAN(a netip.Addr) bool {
	return slices.ContainsFunc(s.LANs, func(p netip.Prefix) bool { return p.Contains(a) })
}

func (n Network) site(name string) (Site, bool) {
	i := slices.IndexFunc(n.Sites, func(s Site) bool { return s.Name == name })
	if i < 0 {
		return Site{}, false
	}
	return n.Sites[i], true
}

func (n Network) node(name string) (Node, bool) {
	i := slices.IndexFunc(n.Nodes, func(h Node) bool { return h.Name == name })
	if i < 0 {
		return Node{}, false
	}
	return n.Nodes[i], true
}

// areDirectNeighbours reports whether pod traffic between two nodes goes directly over the LAN of their site.
func (n Network) areDirectNeighbours(a, b Node) bool {
	return a.Site == b.Site && !n.Lent[a.Name] && !n.Lent[b.Name]
}

// byPrefix orders prefixes by address. Of two prefixes with the same address, the wider prefix comes first.
func byPrefix(a, b netip.Prefix) int {
	return cmp.Or(a.Addr().Compare(b.Addr()), cmp.Compare(a.Bits(), b.Bits()))
}
