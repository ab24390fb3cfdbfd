package fw

import (
	"math"
	"net"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// A foreign rule that names the overlay interface or a destination at another site is there on purpose, unlike a
// rule that was meant for the internet. Such a rule "selects" its packets for the mesh, and our table then lets these
// packets enter the overlay even if their source is not announced. This file finds such rules.
//
// For example, "-s 10.8.0.0/24 -o pm0 -j MASQUERADE" selects 10.8.0.0/24 if pm0 is the overlay interface.
// The same rule without "-o pm0" selects nothing. A selector describes the selected packets by prefixes and interface.

// unnamedNetwork stands for the interfaces that no rule names. No interface name has a slash.
var unnamedNetwork = Network{Link: "/", Index: math.MaxInt32}

// selectedBySNAT returns the packets that SNAT rules select, from any source. It searches once for an interface that no
// rule names, and once for each of d.Networks. A selector that only the second search finds is limited to that interface.
func (r foreignRules) selectedBySNAT(overlay Network, d Desired) (found []selector) {
	for _, unspecified := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		all := netip.PrefixFrom(unspecified, 0)
		selectedFrom := func(n Network) []selector {
			p := packet{family: familyOf(all), in: n.Link, inIndex: uint32(n.Index)}
			return ruleSearch{d.Remote, isSourceNAT}.find(r.sourceNAT, p.towards(overlay, netip.Addr{}), all)
		}
		general := selectedFrom(unnamedNetwork)
		found = append(found, general...)
		for _, n := range d.Networks {
			for _, s := range selectedFrom(n) {
				if !slices.Contains(general, s) {
					s.link = n.Link
					found = append(found, s)
				}
			}
		}
	}
	return found
}

// ruleSearch finds the rules that select packets for the mesh.
type ruleSearch struct {
	remote []netip.Prefix // Desired.Remote
	// selects reports whether a rule with the verdict v is of the kind that is searched. named are the properties of the
	// packet that the rule, or a jump that leads to the rule, matches: the sender, the outgoing interface (egress), or both.
	selects func(r *nftables.Rule, v expr.Verdict, named property) bool
}

func isSourceNAT(r *nftables.Rule, _ expr.Verdict, _ property) bool {
	return slices.ContainsFunc(r.Exprs, translatesSource)
}

// acceptsSender reports whether a rule accepts the packets of a particular interface or source address. A rule that
// accepts everything for the overlay does not count, because every restrictive firewall needs such a rule.
func acceptsSender(r *nftables.Rule, v expr.Verdict, named property) bool {
	return r != unreadableRule && v.Kind == expr.VerdictAccept && named&sender != 0
}

// find returns the packets that the chains select. It considers the packets with the interfaces of p, a source in from,
// and any destination.
func (c ruleSearch) find(chains []foreignChain, p packet, from netip.Prefix) (found []selector) {
	p.to = netip.Addr{}
	all := selector{from: from, to: netip.PrefixFrom(from.Addr(), 0).Masked()}
	for _, ch := range chains {
		if ch.sees(p) {
			w := &traversal{ruleset: ch.rules, packet: p, rulesLeft: ruleLimit}
			const nothingNamed property = 0 // no jump leads to a base chain
			found = append(found, c.search(w, ch.base, all, nothingNamed, depthLimit)...)
		}
	}
	return found
}

// search returns the packets that a chain and the targets of its jumps select. The rules that have jumped to the chain
// have limited the packets to within, and have matched the properties in named.
func (c ruleSearch) search(w *traversal, chain *nftables.Chain, within selector, named property, depth int) (found []selector) {
	for _, r := range w.ruleset.rulesOf(chain) {
		w.rulesLeft--
		if w.rulesLeft < 0 || depth == 0 {
			break
		}
		m := &matcher{traversal: w, table: chain.Table, regs: make(map[uint32]value), named: named}
		if m.rule(r) == noMatch {
			continue
		}
		v, _ := m.ruleVerdict(r) // a rule without a verdict may still do SNAT
		s := selector{
			from:         matchedPrefix(r, source, within.from),
			to:           matchedPrefix(r, destination, within.to),
			namesOverlay: m.named&egress != 0, // the outgoing interface of the packet is the overlay
		}
		namesMesh := s.namesOverlay || c.isRemote(s.to)
		if c.selects(r, v, m.named) && namesMesh {
			found = append(found, s)
		}
		if next := w.ruleset.chains[keyOf(chain.Table, v.Chain)]; next != nil {
			found = append(found, c.search(w, next, s, m.named, depth-1)...)
		}
	}
	return found
}

// isRemote reports whether a destination lies within a prefix that is routed into the overlay. A default route does not count.
func (c ruleSearch) isRemote(to netip.Prefix) bool {
	return to.Bits() > 0 && slices.ContainsFunc(c.remote, func(p netip.Prefix) bool { return p.Bits() > 0 && cidr.Covers(p, to) })
}

// match matches the packets of the selector.
func (s selector) match() []expr.Any {
	match := matchFamily(familyOf(s.from))
	if s.from.Bits() > 0 {
		match = matchAddress(s.from, source)
	}
	if s.to.Bits() > 0 {
		match = slices.Concat(match, []expr.Any{loadAddress(familyOf(s.to), destination)}, matchPrefix(s.to))
	}
	if s.link != "" {
		match = append(match, matchInput(s.link)...)
	}
	return match
}

// matchedPrefix returns the prefix that a rule matches in an address field, or within if the rule has no longer prefix.
// A prefix match consists of adjacent expressions: a load of the leading bytes of the address, an optional mask, and a
// comparison. The load and the mask give the length of the prefix, and the comparison gives its address.
func matchedPrefix(r *nftables.Rule, f addressField, within netip.Prefix) netip.Prefix {
	load := loadAddress(familyOf(within), f)
	length := 0 // how many leading bits of the address the current expression leaves in the register
	for _, e := range r.Exprs {
		loaded := length // the same for the previous expression
		length = 0
		switch e := e.(type) {
		case *expr.Payload:
			if e.Base == load.Base && e.Offset == load.Offset && e.Len <= load.Len {
				length = 8 * int(e.Len)
			}
		case *expr.Bitwise:
			ones, _ := net.IPMask(e.Mask).Size()
			length = min(loaded, ones)
		case *expr.Cmp:
			if e.Op == expr.CmpOpEq && loaded > within.Bits() {
				padded := slices.Concat(e.Data, make([]byte, load.Len))[:load.Len]
				addr, _ := netip.AddrFromSlice(padded) // cannot fail for 4 or 16 bytes
				within = netip.PrefixFrom(addr, loaded).Masked()
			}
		}
	}
	return within
}
