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
const MaxNames = 1024

// Names is what a gateway publishes below SITE.MESH.internal. The zero value publishes nothing.
//
// A site can also answer for granted domains. These are ordinary domains, such as corp.example, that an issuer has put
// into the gateway's certificate. Other sites send their queries for such a domain to this site, which asks Server.
type Names struct {
	// Hosts has an entry for each address of each name. Those outside the gateway's grant are left out, with a
	// warning in Status.
	Hosts []HostName
	// Server is a DNS server of this site, which this gateway queries for all other names of the site, for its granted
	// domains and for the reverse names of its grant. Zero means none.
	Server netip.AddrPort
	// BackupServers are queried if Server has no answer.
	BackupServers []netip.AddrPort
	// Domains are the granted domains that other sites may query. Empty means all of them, or none with Config.Strict.
	Domains []string
	// Gateway publishes the addresses of this gateway in its LANs under its name, beside its overlay address.
	Gateway bool
	// Upstream are the resolvers for names that are neither in the mesh nor in a granted domain. The gateway queries them
	// for the clients at this site, and as an exit node. Empty means the servers in /etc/resolv.conf.
	Upstream []netip.AddrPort
}

// CheckDomain says why a name cannot be a granted domain.
func CheckDomain(name string) error { return names.CheckDomain(name) }

// HostName is a name with one of its addresses. JSON-stable.
type HostName struct {
	Name string     `json:"name"` // relative to the site, in lower case, at most 63 characters: "nas"
	Addr netip.Addr `json:"addr"`
}

// Validate says why h cannot be published.
func (h HostName) Validate() error { return names.Host(h).Validate() }

// settings converts n to its internal form, which has one list of servers with Server first.
func (n Names) settings() names.Settings {
	servers := n.BackupServers
	if n.Server != (netip.AddrPort{}) {
		servers = append([]netip.AddrPort{n.Server}, servers...)
	}
	hosts := convert(n.Hosts, func(h HostName) names.Host { return names.Host(h) })
	return names.Settings{Hosts: hosts, Gateway: n.Gateway, Servers: servers, Domains: n.Domains, Upstream: n.Upstream}
}

// resolverFile returns the path of the host's resolv.conf(5), or "" for a gateway in a simulated network.
func (c Config) resolverFile() string {
	if c.ListenPacket != nil {
		return ""
	}
	return reconcile.ResolverFiles[0]
}

// SiteNames are the names of one site. JSON-stable.
type SiteNames struct {
	Site       string     `json:"site"`
	Zone       string     `json:"zone"`                 // SITE.MESH.internal
	Hosts      []HostName `json:"hosts"`                // sorted, with the names of its gateways
	Server     bool       `json:"server,omitempty"`     // its own DNS server answers for other names
	Incomplete bool       `json:"incomplete,omitempty"` // its current names could not be fetched

	Domains []GrantedDomain `json:"domains,omitempty"`
}

// GrantedDomain is a DNS domain that an issuer has granted to a site. JSON-stable.
type GrantedDomain struct {
	Name    string `json:"name"`
	Refused string `json:"refused,omitempty"` // why this gateway does not send its queries to the site
}

// DNSServerStatus is the result of the last probe of a DNS server of this site, for one zone. JSON-stable.
type DNSServerStatus struct {
	Addr netip.AddrPort `json:"addr"`
	// Zone is a granted domain, or SITE.MESH.internal if the gateway serves no domain.
	Zone string `json:"zone"`
	// State is up, down (no reply), refusing (REFUSED), failing (another error), or unknown before the first probe.
	State string `json:"state"`
}

func (d DNS) servers() []DNSServerStatus {
	return convert(d.m.names.Servers(), func(s names.ServerStatus) DNSServerStatus { return DNSServerStatus(s) })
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
	settings := n.settings()
	if err := cmp.Or(loop.Closed(d.m.stopped), settings.Validate()); err != nil {
		return err
	}
	d.m.names.Set(settings)
	d.m.publisher.Trigger()
	return nil
}

// List returns the names of all sites, sorted. It asks the gateways whose names have changed, for 8 s at most.
func (d DNS) List(ctx context.Context) []SiteNames {
	return convert(d.m.names.List(ctx), func(s names.Site) SiteNames {
		hosts := convert(s.Hosts, func(h names.Host) HostName { return HostName(h) })
		domains := convert(s.Domains, func(d names.Domain) GrantedDomain { return GrantedDomain(d) })
		return SiteNames{Site: s.Name, Zone: s.Origin, Hosts: hosts, Server: s.Server, Incomplete: s.Incomplete, Domains: domains}
	})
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
// The redirection lasts until stop is called, which must precede the next call of Redirect. Redirect needs DeviceTUN
// without KeepHost, and Linux 5.12.
func (d DNS) Redirect(listeners []netip.AddrPort) (stop func() error, err error) {
	if err := d.m.host.RedirectDNS(listeners); err != nil {
		return nil, err
	}
	return func() error { return d.m.host.RedirectDNS(nil) }, nil
}

// HostChanged yields a value, for one reader, after the addresses or routes of this host have changed. It needs
// DeviceTUN without KeepHost.
func (d DNS) HostChanged() <-chan struct{} { return d.m.hostChanged }

// IsLocal reports whether an address belongs to this gateway's LANs, or is its overlay address or a tunnel address.
func (d DNS) IsLocal(a netip.Addr) bool { return d.m.names.IsLocal(a) }

// ReverseZones returns up to limit zones below in-addr.arpa and ip6.arpa for split DNS: those of the overlay
// addresses and of the prefixes that are routed into the mesh.
func (d DNS) ReverseZones(limit int) []string { return d.m.names.ReverseZones(limit) }
