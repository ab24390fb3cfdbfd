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

// TenantPlugin is the CNI plug-in that confines the pods of tenants in a shared cluster (package isolation).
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
	// NextHop replaces Gateway in the routes of nodes, unless it is the zero Addr. It is the virtual address of a pair of
	// gateways, or the address of a router.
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
// configuration. The node gets the nftables table even without rules, because the node's script takes a missing table as
// the sign that the ruleset was flushed.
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
