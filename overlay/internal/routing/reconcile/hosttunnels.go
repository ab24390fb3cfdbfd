package reconcile

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// withoutHostTunnels rewrites policy.Filter.Within, the rules for the connections that stay within the site, for a gateway
// with host tunnels. A host tunnel is an attached interface whose packets follow the firewall of the host.
//
// Within the site, the clients behind such a tunnel are like the hosts of a LAN: the firewall of the host decides, unless a
// rule names their certificates or addresses. So every other deny rule is limited to the connections from and to the
// attached peers that the mesh forwards for.
func withoutHostTunnels(within []policy.Rule, m *site.Model) (out []policy.Rule) {
	// ofMesh are the addresses of the attached peers that the mesh forwards for, here and at the site's other gateways.
	// ofHost are the addresses of the clients behind host tunnels.
	ofMesh, ofHost := m.AttachedSources()
	if len(ofHost) == 0 {
		return within
	}
	for _, other := range m.Others {
		ofMesh = append(ofMesh, cidr.Without(other.Connected(), ofHost)...)
	}
	ofMesh = cidr.Normalize(ofMesh)
	for _, a := range m.Attachments {
		for _, prefixes := range a.Certificates {
			if a.HostTunnel != nil { // the host may lack a route for the prefix of a client
				ofHost = append(ofHost, cidr.Without(prefixes, ofHost)...)
			}
		}
	}
	// namesClients reports whether an end of a rule names addresses behind a host tunnel. A site, an organisation or a /0 does not.
	namesClients := func(w policy.Who) bool {
		return !w.Named() && w.Prefix.Bits() > 0 && slices.ContainsFunc(ofHost, w.Prefix.Overlaps)
	}
	for _, r := range within {
		// The built-in rules of an exit close the networks of its host, which may include the subnet of a host tunnel.
		isExitRule := r.Text == RuleExitNetworks || r.Text == RuleExitAddress
		isPending := r.Text == peers.PolicyPending // the missing policy may name the clients
		appliesToClients := !isExitRule && (namesClients(r.From) || namesClients(r.To))
		if r.Allow || isPending || appliesToClients {
			out = append(out, r)
			continue
		}
		// The rule is replaced by copies for the connections from ofMesh, and then for the connections to ofMesh.
		for _, p := range partOf(r.From, ofMesh) {
			limited := r
			limited.From.Prefix = p
			out = append(out, limited)
		}
		if isExitRule || r.To.Internet { // the destination of such a rule is no attached peer
			continue
		}
		for _, p := range partOf(r.To, ofMesh) {
			limited := r
			limited.To.Prefix = p
			out = append(out, limited)
		}
	}
	return out
}

// partOf returns the parts of prefixes that lie in the source or destination w of a rule. If w has no prefix, that is all of them.
func partOf(w policy.Who, prefixes []netip.Prefix) []netip.Prefix {
	if !w.Prefix.IsValid() {
		return prefixes
	}
	return cidr.Intersect([]netip.Prefix{w.Prefix}, prefixes)
}
