package podnet

import (
	"bytes"
	"fmt"
	"net/netip"
	"slices"
)

// Route is a route of a node.
type Route struct {
	Prefix netip.Prefix
	// Via is the next hop. The zero Addr makes the prefix unreachable.
	Via netip.Addr
	// MTU is the MTU of the mesh for a route through the mesh, and otherwise 0. Without it, the node's own connections
	// would size their segments by the larger MTU of the LAN.
	MTU int
}

// Routes returns the routes of a node, ordered by prefix. The node reaches the range of each neighbour in its site via
// that neighbour. It reaches the rest of the supernet, and the LANs of other sites, via the site's gateway or NextHop.
//
// The node's own range gets an unreachable route. Once the bridge exists, the bridge's route wins by its better metric.
// Without the unreachable route, a packet for a pod that is gone would go to the gateway and come back.
func Routes(n Network, node string) ([]Route, error) {
	if err := n.Check(); err != nil {
		return nil, err
	}
	me, ok := n.node(node)
	if !ok {
		return nil, fmt.Errorf("node %s: is not in the pod network", node)
	}
	site, _ := n.site(me.Site)         // Check has verified that the site exists
	out := []Route{{Prefix: me.Range}} // unreachable, because it has no Via
	if site.NodesAreMembers {
		// meshd installs the routes to other nodes. The rest of the supernet is unreachable, so that packets for
		// unallocated addresses do not leave unencrypted.
		return append([]Route{{Prefix: n.Supernet}}, out...), nil
	}
	for _, h := range n.Nodes {
		if h.Name != me.Name && n.areDirectNeighbours(h, me) && sameFamily(h.Range, h.Address) {
			out = append(out, Route{Prefix: h.Range, Via: h.Address})
		}
	}
	via := site.Gateway
	isGateway := site.Gateway == me.Address
	if site.NextHop.IsValid() {
		via = site.NextHop
		isGateway = slices.Contains(site.Gateways, me.Address)
	}
	// On a gateway, meshd installs the routes to the other sites.
	if via.IsValid() && !isGateway {
		for _, p := range n.remotePrefixes(site) {
			if sameFamily(p, via) {
				out = append(out, Route{Prefix: p, Via: via, MTU: n.MTU})
			}
		}
	}
	slices.SortFunc(out, func(a, b Route) int { return byPrefix(a.Prefix, b.Prefix) })
	return out, nil
}

// remotePrefixes returns the prefixes that a site reaches through its gateway: the pod supernet and the LANs of the
// other sites. It omits duplicates and the site's own LANs.
func (n Network) remotePrefixes(site Site) []netip.Prefix {
	out := []netip.Prefix{n.Supernet}
	for _, s := range n.Sites {
		if s.Name != site.Name {
			out = append(out, s.LANs...)
		}
	}
	slices.SortFunc(out, byPrefix)
	out = slices.Compact(out)
	return slices.DeleteFunc(out, func(p netip.Prefix) bool { return slices.Contains(site.LANs, p) })
}

func sameFamily(p netip.Prefix, a netip.Addr) bool { return p.Addr().Is4() == a.Is4() }

// renderRoutes writes the input of "ip -batch".
func renderRoutes(routes []Route) []byte {
	b := bytes.NewBufferString(header)
	for _, r := range routes {
		b.WriteString("route add ")
		if r.Via.IsValid() {
			fmt.Fprintf(b, "%s via %s", r.Prefix, r.Via)
		} else {
			fmt.Fprintf(b, "unreachable %s", r.Prefix)
		}
		fmt.Fprintf(b, " proto %d metric %d", RouteProtocol, RouteMetric)
		if r.MTU > 0 {
			fmt.Fprintf(b, " mtu %d", r.MTU)
		}
		b.WriteByte('\n')
	}
	return b.Bytes()
}
