package policy

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// HostTunnels divides the attached peers of a gateway that has host tunnels. A host tunnel is an attached interface whose
// packets follow the firewall of the host. The zero value describes a gateway without host tunnels.
//
// The rules of the ACL apply to the peers behind such a tunnel as to any other. Only a built-in rule can leave them out;
// see Rule.OnlyForwarded.
type HostTunnels struct {
	exist     bool
	forwarded []netip.Prefix // the attached peers that the mesh forwards for, here and at the site's other gateways
}

// HostTunnelsOf returns the host tunnels of the gateway Model.Self.
func HostTunnelsOf(m *site.Model) HostTunnels {
	forwarded, clients := m.AttachedSources()
	if len(clients) == 0 {
		return HostTunnels{}
	}
	for _, other := range m.Others {
		forwarded = append(forwarded, cidr.Without(other.Connected(), clients)...)
	}
	return HostTunnels{exist: true, forwarded: cidr.Normalize(forwarded)}
}

// appendWithin appends a rule to Filter.Within. It limits a rule with OnlyForwarded, which has no source of its own, to
// the attached peers that the mesh forwards for.
func (t HostTunnels) appendWithin(within []Rule, r Rule) []Rule {
	if !t.exist || !r.OnlyForwarded {
		return append(within, r)
	}
	for _, r.From.Prefix = range t.forwarded {
		within = append(within, r)
	}
	return within
}
