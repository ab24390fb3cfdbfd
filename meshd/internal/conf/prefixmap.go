package conf

import (
	"fmt"
	"net/netip"
	"slices"

	"go.yaml.in/yaml/v3"

	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// prefixMap reads the key map, which is 1:1 NAT for sites whose LANs overlap. With "192.168.1.0/24: 10.200.7.0/24", other
// sites reach the LAN 192.168.1.0/24 as 10.200.7.0/24.
func (p *parser) prefixMap(out *core.PrefixMap) yamldoc.Read {
	const want = `lines such as "192.168.1.0/24: 10.200.7.0/24": a LAN, and a prefix of the same length for it in the mesh`
	return func(n *yaml.Node, field string) {
		if len(n.Content) > 2*maxRoutes { // Content has a key and a value for each entry
			p.Fault(field, fmt.Sprintf("%d entries", len(n.Content)/2), fmt.Sprintf("at most %d", maxRoutes))
			return
		}
		p.pairs(n, field, want, func(key, value *yaml.Node, field string) {
			from, okFrom := p.Prefix(key, field)
			to, okTo := p.Prefix(value, field)
			if !okFrom || !okTo {
				return
			}
			// Each prefix is checked alone, with an empty list. Validate compares the entries with each other.
			if !p.checkLAN(new([]seenLAN), field, from) || !p.checkLAN(new([]seenLAN), field, to) {
				return
			}
			next := append(slices.Clip(*out), core.PrefixMapping{LAN: from, Mesh: to})
			if err := next.Validate(); err != nil {
				p.Fault(field, err.Error(), want)
				return
			}
			*out = next
		})
	}
}

// checkMap reports a mapped LAN that announce lists by its local prefix, and mappings that overlap the prefixes of an
// attached router or peer.
func (p *parser) checkMap(c *Config) {
	if len(c.Map) > 0 {
		p.needTable(c, "map")
	}
	checkAttached := func(m core.PrefixMapping, name string, prefixes []netip.Prefix) {
		if slices.ContainsFunc(prefixes, m.LAN.Overlaps) || slices.ContainsFunc(prefixes, m.Mesh.Overlaps) {
			p.Fault("map", fmt.Sprintf("%v: %v overlaps the prefixes of %s", m.LAN, m.Mesh, name), "attached routers and peers outside of mapped prefixes")
		}
	}
	for _, m := range c.Map {
		if slices.ContainsFunc(c.Routes, func(r core.Route) bool { return r.Prefix == m.LAN }) {
			p.Fault("announce", fmt.Sprintf("%v is mapped", m.LAN), m.Mesh.String()+", its prefix in the mesh")
		}
		for _, o := range c.OpenVPN {
			checkAttached(m, o.Name, o.Prefixes)
		}
		for _, w := range c.WireGuard {
			checkAttached(m, w.Name, w.Prefixes)
		}
	}
}
