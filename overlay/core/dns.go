package core

import (
	"cmp"
	"context"
	"net"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/names"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// DNS publishes the host names of this site, and answers queries for the names of all sites: HOST.SITE.MESH.internal
// (docs/dns.md). DialContext, Lookup and WaitReachable resolve these names on their own. Safe for concurrent use.
type DNS struct{ m *Mesh }

// MaxNames is the maximum length of Names.Hosts.
const MaxNames = names.MaxHosts

// CheckDomain says why a name cannot be a granted domain.
func CheckDomain(name string) error { return names.CheckDomain(name) }

// resolverFile returns the path of the host's resolv.conf(5), or "" for a gateway in a simulated network.
func (c Config) resolverFile() string {
	if c.ListenPacket != nil {
		return ""
	}
	return reconcile.ResolverFiles[0]
}

// DNS returns the name service of this gateway.
func (m *Mesh) DNS() DNS { return DNS{m} }

// Domain returns MESH.internal.
func (d DNS) Domain() string { return d.m.names.Domain() }

// GrantedDomains returns the domains of other sites that this gateway imports, sorted, for split DNS.
func (d DNS) GrantedDomains() []string { return d.m.names.Domains() }

// Publish replaces Config.Names. If a name is invalid or there are too many, nothing changes. Other sites learn the new
// names within seconds.
func (d DNS) Publish(n Names) error {
	if err := cmp.Or(loop.Closed(d.m.stopped), names.Validate(n)); err != nil {
		return err
	}
	d.m.names.Set(n)
	d.m.publisher.Trigger()
	return nil
}

// List returns the names of all sites, sorted. It asks the gateways whose names have changed, for 8 s at most.
func (d DNS) List(ctx context.Context) []SiteNames {
	return d.m.names.List(ctx)
}

// Serve answers DNS queries on both sockets until ctx ends or a socket fails, and then closes both sockets. It returns nil
// if ctx has ended.
//
// Serve refuses clients outside this host, this site and the mesh. A name that is neither in the mesh nor in a granted
// domain is resolved only for the clients at this site, including attached peers.
func (d DNS) Serve(ctx context.Context, udp net.PacketConn, tcp net.Listener) error {
	return d.m.names.Serve(ctx, udp, tcp)
}

// Redirect makes the gateway's DNS sockets reachable on port 53 without binding that port, so that another DNS server
// can start at any time. listeners are the addresses and ports of these sockets, each with a UDP and a TCP socket.
// Queries for port 53 of such an address go to the listener while no program of this host listens on port 53.
//
// The redirection lasts until stop is called, which must precede the next call of Redirect. Redirect needs DeviceTUN.
func (d DNS) Redirect(listeners []netip.AddrPort) (stop func() error, err error) {
	if err := d.m.host.RedirectDNS(listeners); err != nil {
		return nil, err
	}
	return func() error { return d.m.host.RedirectDNS(nil) }, nil
}

// HostChanged yields a value, for one reader, after the addresses or routes of this host have changed. It needs
// DeviceTUN.
func (d DNS) HostChanged() <-chan struct{} { return d.m.hostChanged }

// IsLocal reports whether an address belongs to this gateway's LANs, or is its overlay address or a tunnel address.
func (d DNS) IsLocal(a netip.Addr) bool { return d.m.names.IsLocal(a) }

// ReverseZones returns up to limit zones below in-addr.arpa and ip6.arpa for split DNS: those of the overlay
// addresses and of the prefixes that are routed into the mesh.
func (d DNS) ReverseZones(limit int) []string { return d.m.names.ReverseZones(limit) }
