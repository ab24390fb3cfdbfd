package policy

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// HostTunnels divides the attached peers of a gateway that has host tunnels. A host tunnel is an attached interface whose
// packets follow the firewall of the host. The zero value describes a gateway without host tunnels.
//
// Within the site, the clients behind such a tunnel are like the hosts of a LAN: the firewall of the host decides, unless a
// rule names their certificates or addresses.
type HostTunnels struct {
	clients   []netip.Prefix // the addresses behind the host tunnels
	forwarded []netip.Prefix // the attached peers that the mesh forwards for, here and at the site's other gateways
}

// TunnelScope says when a deny rule applies within the site to the clients behind host tunnels.
type TunnelScope uint8

// The values of Rule.HostTunnels.
const (
	IfNamed       TunnelScope = iota // the rule applies if it names the certificate or the address of such a client
	EvenUnnamed                      // the rule applies always, because it stands in for a missing policy that may name the clients
	OnlyForwarded                    // the rule applies only to the sources that the mesh forwards for, as a built-in rule of an exit does
)

// HostTunnelsOf returns the host tunnels of the gateway Model.Self.
func HostTunnelsOf(m *site.Model) HostTunnels {
	forwarded, clients := m.AttachedSources()
	if len(clients) == 0 {
		return HostTunnels{}
	}
	for _, other := range m.Others {
		forwarded = append(forwarded, cidr.Without(other.Connected(), clients)...)
	}
	for _, a := range m.Attachments {
		for _, prefixes := range a.Certificates {
			if a.HostTunnel != nil { // the host may lack a route for the prefix of a client
				clients = append(clients, cidr.Without(prefixes, clients)...)
			}
		}
	}
	return HostTunnels{clients: clients, forwarded: cidr.Normalize(forwarded)}
}

// appendWithin appends a rule to Filter.Within. A deny rule that does not apply to the clients behind host tunnels is
// limited to the connections from and to the attached peers that the mesh forwards for.
func (t HostTunnels) appendWithin(within []Rule, r Rule) []Rule {
	if len(t.clients) == 0 || r.Allow || t.areSubjectTo(r) {
		return append(within, r)
	}
	for _, p := range partOf(r.From, t.forwarded) {
		limited := r
		limited.From.Prefix = p
		within = append(within, limited)
	}
	if r.HostTunnels == OnlyForwarded || r.To.Internet { // the destination of such a rule is no attached peer
		return within
	}
	for _, p := range partOf(r.To, t.forwarded) {
		limited := r
		limited.To.Prefix = p
		within = append(within, limited)
	}
	return within
}

// areSubjectTo reports whether a deny rule applies to the clients behind host tunnels.
func (t HostTunnels) areSubjectTo(r Rule) bool {
	if r.HostTunnels != IfNamed {
		return r.HostTunnels == EvenUnnamed
	}
	// A site, an organisation or a /0 does not name a client.
	namesClients := func(w Who) bool {
		return !w.Named() && w.Prefix.Bits() > 0 && slices.ContainsFunc(t.clients, w.Prefix.Overlaps)
	}
	return namesClients(r.From) || namesClients(r.To)
}

// partOf returns the parts of prefixes that lie in the source or destination w of a rule. If w has no prefix, that is all of them.
func partOf(w Who, prefixes []netip.Prefix) []netip.Prefix {
	if !w.Prefix.IsValid() {
		return prefixes
	}
	return cidr.Intersect([]netip.Prefix{w.Prefix}, prefixes)
}
