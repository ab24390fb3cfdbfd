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
// rule that was meant for the internet. Such a rule selects its packets for the mesh.

// unnamedNetwork stands for the interfaces that no rule names. No interface name has a slash.
var unnamedNetwork = Network{Link: "/", Index: math.MaxInt32}

// selectedBySNAT returns the packets that SNAT rules select, from any source.
func (r foreignRules) selectedBySNAT(overlay Network, d Desired) (found []selector) {
	for _, unspecified := range []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()} {
		all := netip.PrefixFrom(unspecified, 0)
		from := func(n Network) []selector {
			p := packet{family: familyOf(all), in: n.Link, inIndex: uint32(n.Index)}
			return ruleSearch{d.Remote, isSourceNAT}.in(r.sourceNAT, p.towards(overlay, netip.Addr{}), all)
		}
		general := from(unnamedNetwork)
		found = append(found, general...)
		for _, n := range d.Networks {
			for _, s := range from(n) {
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
	remote  []netip.Prefix
	selects func(r *nftables.Rule, v expr.Verdict, named property) bool
}

func isSourceNAT(r *nftables.Rule, _ expr.Verdict, _ property) bool {
	return slices.ContainsFunc(r.Exprs, translatesSource)
}

// acceptsSender leaves out a rule that accepts everything for the overlay, which every restrictive firewall needs.
func acceptsSender(r *nftables.Rule, v expr.Verdict, named property) bool {
	return r != unreadableRule && v.Kind == expr.VerdictAccept && named&sender != 0
}

// in returns the packets that the chains select, among the packets like p that go from a prefix to any destination.
func (c ruleSearch) in(chains []foreignChain, p packet, from netip.Prefix) (found []selector) {
	p.to = netip.Addr{}
	all := selector{from: from, to: netip.PrefixFrom(from.Addr(), 0).Masked()}
	for _, ch := range chains {
		if ch.sees(p) {
			found = append(found, c.search(&traversal{rs: ch.rules, p: p, rulesLeft: ruleLimit}, ch.base, all, 0, depthLimit)...)
		}
	}
	return found
}

// search reads a chain. within and named come from the rules that have jumped to the chain.
func (c ruleSearch) search(w *traversal, chain *nftables.Chain, within selector, named property, depth int) (found []selector) {
	for _, r := range w.rs.rulesOf(chain) {
		w.rulesLeft--
		if w.rulesLeft < 0 || depth == 0 {
			break
		}
		m := &matcher{traversal: w, table: chain.Table, regs: make(map[uint32]value), named: named}
		if m.rule(r) == noMatch {
			continue
		}
		v, _ := verdictOf(r)
		if m.verdict != nil {
			v = *m.verdict
		}
		s := selector{from: matchedPrefix(r, source, within.from), to: matchedPrefix(r, destination, within.to), namesOverlay: m.named&egress != 0}
		if c.selects(r, v, m.named) && (s.namesOverlay || c.isRemote(s.to)) {
			found = append(found, s)
		}
		if next := w.rs.chains[keyOf(chain.Table, v.Chain)]; next != nil {
			found = append(found, c.search(w, next, s, m.named, depth-1)...)
		}
	}
	return found
}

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

// matchedPrefix returns the prefix that a rule matches in a field, or within if the rule has no longer prefix. A rule loads
// the leading bytes of the address, may mask them, and compares them.
func matchedPrefix(r *nftables.Rule, f addressField, within netip.Prefix) netip.Prefix {
	load := loadAddress(familyOf(within), f)
	length := 0
	for _, e := range r.Exprs {
		loaded := length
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
				addr, _ := netip.AddrFromSlice(slices.Concat(e.Data, make([]byte, load.Len))[:load.Len])
				within = netip.PrefixFrom(addr, loaded).Masked()
			}
		}
	}
	return within
}
