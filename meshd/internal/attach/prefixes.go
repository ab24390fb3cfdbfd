package attach

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/core"
)

// attached is the part of a configuration entry that all kinds of attachment have in common.
type attached struct {
	list, name string // as in Error
	prefixes   []netip.Prefix
	inPlace    bool           // the entry is a server or a tunnel in place
	routed     []netip.Prefix // the prefixes that the host routes to a server in place, whether or not they are announced
}

func (d Desired) attached() []attached {
	var out []attached
	for _, o := range d.OpenVPN {
		out = append(out, attached{list: "openvpn", name: o.Name, prefixes: o.Prefixes, inPlace: o.Original() != nil, routed: o.Routed()})
	}
	for _, w := range d.WireGuard {
		out = append(out, attached{list: "wireguard", name: w.Name, prefixes: w.Prefixes})
	}
	return out
}

// Prefixes returns the prefixes of all attachments.
func (d Desired) Prefixes() (out []netip.Prefix) {
	for _, a := range d.attached() {
		out = append(out, a.prefixes...)
	}
	return out
}

// Withheld returns the prefixes that the mesh must not announce before the first Apply. These are the prefixes of all
// attachments, and the prefixes that the host routes to servers in place.
func (d Desired) Withheld() (out []netip.Prefix) {
	for _, a := range d.attached() {
		out = slices.Concat(out, a.prefixes, a.routed)
	}
	return out
}

// takesFrom reports whether a part of a granted network is behind the attachment. The gateway does not announce such a
// network by default. A single address within a larger network, such as that of a phone, does not count.
//
// For a server in place, takesFrom reports true only if the whole network is behind the server, because the routes of
// the host divide a larger network.
func (a attached) takesFrom(network netip.Prefix) bool {
	if a.inPlace {
		return within(network, a.prefixes) || within(network, a.routed)
	}
	return slices.ContainsFunc(a.prefixes, func(p netip.Prefix) bool { return core.TakesFrom(p, network) })
}
