package attach

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/serverconf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/openvpn"
)

// readClientsLocked reads the client-config-dir, if the server has one that has changed or was last read more than maxAge
// ago, and reports whether it has read the directory. The result serves only the ACL and the status. A client gets its
// settings from its file at the time of its connection.
func (s *server) readClientsLocked() bool {
	const maxAge = time.Minute // an edit of a file does not change the modification time of the directory
	file := s.conf.Server.Imitated
	if file == nil {
		return false
	}
	changed := file.ClientsChanged()
	if changed.Equal(s.clientsChanged) && time.Since(s.clientsRead) < maxAge {
		return false
	}
	s.clients = file.ReadClients()
	s.clientsChanged = changed
	s.clientsRead = time.Now()
	return true
}

// assignedLocked returns the clients that have addresses, including those that are still connecting, in a stable order.
func (s *server) assignedLocked() []openvpn.ClientStatus {
	status := s.endpoint.Status()
	clients := append(status.Clients, status.Connecting...)
	slices.SortFunc(clients, func(a, b openvpn.ClientStatus) int { return cmp.Compare(a.ID, b.ID) })
	return clients
}

// reservedLocked returns the fixed and the leased addresses of each name, whether or not its client is connected.
func (s *server) reservedLocked() map[string][]netip.Prefix {
	reserved := make(map[string][]netip.Prefix)
	for name, fixed := range s.clients.Fixed {
		reserved[name] = slices.Clone(fixed)
	}
	for name, c := range s.applied.Clients {
		if !c.Disabled {
			reserved[name] = c.Fixed()
		}
	}
	for _, l := range s.endpoint.Leases() {
		name := serverconf.FileName(l.Name)
		reserved[name] = append(reserved[name], openvpn.ClientConfig{Address: l.Address, Address6: l.Address6}.Fixed()...)
	}
	return reserved
}

// certificatesOf returns core.Attachment.Certificates: the addresses of each common name, which is spelled like a file in a
// client-config-dir. The reserved addresses count too, so that the ACL applies to the first packet of a client that returns.
//
// The files of a server may give an address to several names. A connected client may send from all its prefixes, so no
// other name keeps a reservation that overlaps one of them.
func certificatesOf(connected []openvpn.ClientStatus, reserved map[string][]netip.Prefix) map[string][]netip.Prefix {
	out := make(map[string][]netip.Prefix)
	taken := make(map[netip.Prefix]bool)
	var all, networks []netip.Prefix // the keys of taken, and those of them that have several addresses
	for _, c := range connected {
		name := serverconf.FileName(c.Name)
		out[name] = append(out[name], c.Routes...)
		for _, p := range c.Routes {
			taken[p] = true
			all = append(all, p)
			if !p.IsSingleIP() {
				networks = append(networks, p)
			}
		}
	}
	isTaken := func(p netip.Prefix) bool {
		if p.IsSingleIP() { // this case avoids a comparison of all pairs of clients
			return taken[p] || slices.ContainsFunc(networks, p.Overlaps)
		}
		return slices.ContainsFunc(all, p.Overlaps)
	}
	for name, prefixes := range reserved {
		for _, p := range prefixes {
			if !isTaken(p) {
				out[name] = append(out[name], p)
			}
		}
	}
	// A stable order lets the Set see that nothing has changed.
	for _, prefixes := range out {
		slices.SortFunc(prefixes, netip.Prefix.Compare)
	}
	return out
}

// routersOf returns core.HostTunnel.Routers: the clients with an iroute, in a stable order. certificates is the result of
// certificatesOf, so a router keeps its reserved addresses while it is absent.
func routersOf(connected []openvpn.ClientStatus, certificates map[string][]netip.Prefix) (routers []core.TunnelRouter) {
	byName := make(map[string]core.TunnelRouter)
	for _, c := range connected {
		if name := serverconf.FileName(c.Name); len(c.Prefixes) > 0 {
			byName[name] = core.TunnelRouter{Networks: slices.Concat(byName[name].Networks, c.Prefixes), Outer: c.Peer.Addr().Unmap()}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(certificates)) {
		r := byName[name]
		for _, p := range certificates[name] {
			switch {
			case slices.Contains(r.Networks, p):
			case p.IsSingleIP():
				r.Addresses = append(r.Addresses, p)
			default:
				r.Networks = append(r.Networks, p)
			}
		}
		if len(r.Networks) > 0 {
			routers = append(routers, r)
		}
	}
	return routers
}
