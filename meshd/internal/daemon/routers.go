package daemon

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/privatenet"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// maxUncovered bounds the prefixes that one finding names.
const maxUncovered = 4

// uncoveredPrefixes names each attached router that may send the packets for a prefix of the mesh to its provider. That is
// so if no blackhole route of its printed commands covers the prefix, or if the router is a client of a server and has not
// got the route. A gateway cannot see the router's other routes, so these are notes. sourceFor is sourceAddress.
func uncoveredPrefixes(attachments []attach.Status, mesh []netip.Prefix, sourceFor func(netip.AddrPort) netip.Addr) (found []core.Finding) {
	for _, a := range attachments {
		if a.LacksRoutes {
			found = append(found, core.Finding{
				Check: check.RouterRoutes, Note: true,
				Cause: fmt.Sprintf("router %s has not got the route for a later site, and may send those packets in clear", a.Name),
				Fix:   `restart its OpenVPN client; for further sites, push a summary route, or set "reconnectForRoutes: true"`,
			})
		}
		if !hasPrintedRoutes(a) {
			continue
		}
		covered := privatenet.Ranges()
		if outer := a.Peer.Addr(); outer.IsPrivate() { // otherwise the router reaches the gateway at a public address
			local := a.Local.Addr()
			if !local.IsValid() || local.IsUnspecified() { // the socket listens on all addresses
				local = sourceFor(a.Peer)
			}
			covered = privatenet.Ranges(outer, local)
		}
		uncovered := slices.DeleteFunc(slices.Clone(mesh), func(p netip.Prefix) bool {
			return conf.Covers(covered, p) || conf.Covers(a.Prefixes, p)
		})
		if len(uncovered) > 0 {
			found = append(found, core.Finding{
				Check: check.RouterRoutes, Note: true,
				Cause: fmt.Sprintf("router %s sends the packets for %s in clear if it lacks a route into its tunnel",
					a.Name, textfmt.List(uncovered, maxUncovered)),
				Fix: "print the router's commands again with meshd vyos or meshd wireguard, and add the routes that it lacks",
			})
		}
	}
	return found
}

// sourceAddress returns the address from which this host sends to a peer, or the zero value without a route. It sends nothing.
func sourceAddress(peer netip.AddrPort) netip.Addr {
	conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(peer))
	if err != nil {
		return netip.Addr{}
	}
	defer conn.Close()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
}

// hasPrintedRoutes reports whether a is a connected router whose routes come from the commands that meshd prints.
func hasPrintedRoutes(a attach.Status) bool {
	getsPushedRoutes := a.Mode == attach.ModeServer || a.Mode == attach.ModeClient
	hasNetwork := slices.ContainsFunc(a.Prefixes, func(p netip.Prefix) bool { return !p.IsSingleIP() })
	return a.State == attach.StateUp && hasNetwork && !getsPushedRoutes && !a.InPlace
}
