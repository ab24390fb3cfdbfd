package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// The mapping comes before all other NAT, because the first chain that translates decides. Destinations are
// translated after the ACL, which therefore sees the addresses of the mesh.
const (
	mapDestinations nftables.ChainPriority = -110 // NF_IP_PRI_NAT_DST is -100
	mapSources      nftables.ChainPriority = beforeSourceNAT - 10
)

// mapChains translate between the LANs and the overlay or attached routers. Conntrack translates replies and ICMP
// errors. It picks connections up in midstream, so a standby gateway needs no state from the active one.
func mapChains(link string, d Desired) []chainRules {
	if len(d.Map) == 0 {
		return nil
	}
	nat := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) chainRules {
		return chainRules{chain: &nftables.Chain{Name: name, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: &priority}}
	}
	in, out := nat("map-in", nftables.ChainHookPrerouting, mapDestinations), nat("map-out", nftables.ChainHookPostrouting, mapSources)
	links := []string{link}
	for _, a := range d.Attached {
		links = append(links, a.Link)
	}
	for _, l := range links {
		for _, e := range d.Map {
			in.rules = append(in.rules, slices.Concat(matchLink(expr.MetaKeyIIFNAME, l), matchAddress(e.Mesh, destination), mapTo(e.LAN, destination, expr.NATTypeDestNAT)))
			out.rules = append(out.rules, slices.Concat(matchLink(expr.MetaKeyOIFNAME, l), matchAddress(e.LAN, source), mapTo(e.Mesh, source, expr.NATTypeSourceNAT)))
		}
	}
	return append(mapGuard(link, d, *nftables.ChainPriorityMangle), in, out)
}

// mapGuard drops what comes out of the overlay for the LAN address of a mapped host: it would pass ACL rules that
// name the host's address in the mesh.
func mapGuard(link string, d Desired, priority nftables.ChainPriority) []chainRules {
	if len(d.Map) == 0 {
		return nil
	}
	guard := chainRules{chain: baseChain("map-guard", nftables.ChainHookPrerouting, priority)}
	for _, e := range d.Map {
		guard.rules = append(guard.rules, slices.Concat(matchLink(expr.MetaKeyIIFNAME, link), matchAddress(e.LAN, destination),
			[]expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}}))
	}
	return []chainRules{guard}
}

// mapTo translates an address to the one with the same host bits in p.
func mapTo(p netip.Prefix, f field, kind expr.NATType) []expr.Any {
	network := p.Addr().AsSlice()
	zero, _ := netip.AddrFromSlice(make([]byte, len(network)))
	host := cidr.Last(netip.PrefixFrom(zero, p.Bits())).AsSlice()
	return []expr.Any{
		loadAddress(familyOf(p), f),
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: uint32(len(network)), Mask: host, Xor: network},
		&expr.NAT{Type: kind, Family: uint32(familyOf(p)), RegAddrMin: 1},
	}
}

// Generation counts how often the table was installed. Before each time, it may have been missing.
func (f *Firewall) Generation() uint64 {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	return f.installed
}
