package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// The mapping comes before all other NAT, because the first chain that translates decides. Destinations are
// translated after the ACL, which therefore sees the addresses of the mesh.
const (
	mapDestinations     nftables.ChainPriority = -110 // NF_IP_PRI_NAT_DST is -100
	mapDestinationsLast nftables.ChainPriority = 1000
	mapSources          nftables.ChainPriority = beforeSourceNAT - 10
)

// mapChains do 1:1 NAT for the mapped LANs. Each entry of d.Map has a prefix LAN, and a prefix Mesh that the other sites
// and the attached routers see instead. Chain "map-in" translates destinations from Mesh to LAN, and chain "map-out"
// translates sources from LAN to Mesh. Conntrack translates replies and ICMP errors. Conntrack also picks connections up
// in midstream, so a standby gateway needs no state from the active gateway.
//
// Other programs may do DNAT too, such as for the published ports of containers, and their rules name the LAN address.
// But the kernel translates a destination only once. On such a host the mapping therefore takes two steps:
//  1. Chain "map-in" rewrites the destination of the first packet without NAT, so that foreign rules see the LAN address.
//  2. If no foreign rule translates the packet, chain "map-in-last" does DNAT to the address that the packet already has.
//
// Either way conntrack keeps the address in Mesh as the original destination (nf_nat_setup_info in
// net/netfilter/nf_nat_core.c reads the entry, not the packet).
func mapChains(link string, d Desired, foreign foreignNAT) []chainRules {
	if len(d.Map) == 0 {
		return nil
	}
	nat := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) chainRules {
		return chainRules{chain: &nftables.Chain{Name: name, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: &priority}}
	}
	in := nat("map-in", nftables.ChainHookPrerouting, mapDestinations)
	out := nat("map-out", nftables.ChainHookPostrouting, mapSources)
	last := nat("map-in-last", nftables.ChainHookPrerouting, mapDestinationsLast)
	for _, l := range d.tunnels(link) {
		for _, e := range d.Map {
			from := matchInput(l)
			translate := mapTo(e.LAN, destination, expr.NATTypeDestNAT)
			if foreign.present {
				last.rules = append(last.rules, slices.Concat(from, matchAddress(e.LAN, destination), translate))
				translate = rewriteDestination(e.LAN)
			}
			in.rules = append(in.rules, slices.Concat(from, matchAddress(e.Mesh, destination), translate))
		}
	}
	for _, l := range d.meshTunnels(link) { // the peers behind a host tunnel see the addresses of the LAN
		for _, e := range d.Map {
			out.rules = append(out.rules, slices.Concat(matchOutput(l), matchAddress(e.LAN, source), mapTo(e.Mesh, source, expr.NATTypeSourceNAT)))
		}
	}
	all := append(mapGuard(link, d, *nftables.ChainPriorityMangle), in, out)
	if foreign.present {
		all = append(all, last)
	}
	return append(all, mapTransit(d)...)
}

// mapTransit keeps conntrack from translating the packets that the LAN sends through this host to the attached
// peers of another gateway. That gateway translates the packets, and this host has copies of its entries for a
// failover.
func mapTransit(d Desired) []chainRules {
	transit := chainRules{chain: baseChain("map-transit", nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw)}
	for _, e := range d.Map {
		for _, p := range d.ViaLAN {
			if familyOf(p) == familyOf(e.LAN) {
				transit.rules = append(transit.rules, slices.Concat(matchAddress(e.LAN, source), matchAddress(p, destination), []expr.Any{&expr.Notrack{}}))
			}
		}
	}
	if len(transit.rules) == 0 {
		return nil
	}
	return []chainRules{transit}
}

// mapGuard drops packets from the overlay to the LAN address of a mapped host. Such packets would bypass the ACL
// rules that name the host's address in the mesh.
func mapGuard(link string, d Desired, priority nftables.ChainPriority) []chainRules {
	if len(d.Map) == 0 {
		return nil
	}
	guard := chainRules{chain: baseChain("map-guard", nftables.ChainHookPrerouting, priority)}
	for _, e := range d.Map {
		guard.rules = append(guard.rules, slices.Concat(matchInput(link), matchAddress(e.LAN, destination),
			countAndDrop()))
	}
	return []chainRules{guard}
}

// mapTo translates an address to the address with the same host bits in p.
func mapTo(p netip.Prefix, f addressField, kind expr.NATType) []expr.Any {
	return append(loadMapped(p, f), &expr.NAT{Type: kind, Family: uint32(familyOf(p)), RegAddrMin: 1})
}

// rewriteDestination rewrites the destination as mapTo does, but only in this packet and without conntrack. It then
// accepts the packet, which ends the chain.
func rewriteDestination(p netip.Prefix) []expr.Any {
	const headerChecksum = 10 // RFC 791
	write := loadAddress(familyOf(p), destination)
	write.OperationType = expr.PayloadWrite
	write.DestRegister = 0
	write.SourceRegister = 1
	write.CsumFlags = unix.NFT_PAYLOAD_L4CSUM_PSEUDOHDR
	// Package expr sends the flags only with a checksum type. IPv6 has no header checksum, so the kernel updates two
	// bytes of the address, which it then overwrites (nft_payload_set_eval in net/netfilter/nft_payload.c).
	write.CsumType = expr.CsumTypeInet
	write.CsumOffset = write.Offset
	if p.Addr().Is4() {
		write.CsumOffset = headerChecksum
	}
	return append(loadMapped(p, destination), write, &expr.Verdict{Kind: expr.VerdictAccept})
}

// loadMapped loads an address of the packet into register 1, and replaces its network bits with those of p.
func loadMapped(p netip.Prefix, f addressField) []expr.Any {
	network := p.Addr().AsSlice()
	zero, _ := netip.AddrFromSlice(make([]byte, len(network)))
	hostMask := cidr.Last(netip.PrefixFrom(zero, p.Bits())).AsSlice()
	return []expr.Any{
		loadAddress(familyOf(p), f),
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: uint32(len(network)), Mask: hostMask, Xor: network},
	}
}
