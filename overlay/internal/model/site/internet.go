package site

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// The lists below must not be changed.
var (
	// Private are the ranges of RFC 1918, the shared address space of RFC 6598, and the unique local addresses of RFC 4193.
	Private = prefixes("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")

	// Global are the ranges that contain the internet: IPv4, global unicast IPv6 (RFC 3587), and NAT64 (RFC 6052).
	Global = prefixes("0.0.0.0/0", "64:ff9b::/96", "2000::/3")

	// Special are the ranges that are not globally reachable (RFC 6890), and IPv4 multicast. The ranges for
	// documentation count as the internet, so that examples and laboratories work.
	Special = slices.Concat(Private, prefixes("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "192.0.0.0/24", "198.18.0.0/15", "224.0.0.0/3"))

	// Internet are the destinations of an exit, ascending.
	Internet = cidr.Difference(Global, Special)
)

func prefixes(texts ...string) (out []netip.Prefix) {
	for _, text := range texts {
		out = append(out, netip.MustParsePrefix(text))
	}
	return out
}

// IsInternet reports whether an address is in Internet.
func IsInternet(addr netip.Addr) bool { return cidr.CoveredBy(cidr.Host(addr), Internet) }

// Exit is the set of address families that a member forwards to the internet. It is zero for a member that is no exit.
type Exit record.Capabilities

// The sets with one family.
const (
	IPv4 = Exit(record.ExitsIPv4)
	IPv6 = Exit(record.ExitsIPv6)
)

// Families lists IPv4 and IPv6. It must not be changed.
var Families = [...]Exit{IPv4, IPv6}

// Names returns the names of the families.
func (e Exit) Names() []string {
	return map[Exit][]string{IPv4: {"IPv4"}, IPv6: {"IPv6"}, IPv4 | IPv6: {"IPv4", "IPv6"}}[e]
}

func (e Exit) String() string { return cmp.Or(strings.Join(e.Names(), " and "), "nothing") }

// ExitOf returns the families that a member forwards to the internet. It is zero unless the certificate permits an exit.
func ExitOf(r *record.Record) Exit {
	if !r.Chain.Certificate.Exit {
		return 0
	}
	return Exit(r.Capabilities & (record.ExitsIPv4 | record.ExitsIPv6))
}

// ExitFor returns the set with the family of p.
func ExitFor(p netip.Prefix) Exit {
	if p.Addr().Is4() {
		return IPv4
	}
	return IPv6
}

// Has reports whether the family of p is in the set.
func (e Exit) Has(p netip.Prefix) bool { return e&ExitFor(p) != 0 }

// UsesExit reports whether this gateway sends packets for an address to its exit. It does so for an address of the
// internet, unless the host has its own route to the address, or the address is at this site. UsesExit does not know
// the grants of other sites, which also win over the exit.
func (m *Model) UsesExit(addr netip.Addr) bool {
	if len(m.ExitNodes) == 0 || !IsInternet(addr) {
		return false
	}
	hostRouted := cidr.CoveredBy(cidr.Host(addr), m.HostRouted)
	return !hostRouted && m.Locate(addr).Kind == Elsewhere
}

// InExitNetworks reports whether a source may be among those that use the exit (ExitNetworks). from is the address of
// the source in the mesh. The result is always true for IPv6, because IPv6 sources are also selected by interface,
// which the model does not know.
func (m *Model) InExitNetworks(from netip.Addr) bool {
	return len(m.ExitNetworks) == 0 || from.Is6() || cidr.CoveredBy(cidr.Host(m.Map.ToLAN(from)), m.ExitNetworks)
}

// BypassesExit reports whether HostRouted or ExitNetworks keeps a flow from a LAN to the internet away from the exit.
func (m *Model) BypassesExit(from, to netip.Addr) bool {
	if len(m.ExitNodes) == 0 || !IsInternet(to) || m.Locate(to).Kind != Elsewhere {
		return false
	}
	fromLAN := m.Locate(from).Kind == Network && m.IsLocal(from)
	if !fromLAN {
		return false
	}
	return !m.UsesExit(to) || !m.InExitNetworks(from)
}
