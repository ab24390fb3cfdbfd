package policy

import (
	"math"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// This file evaluates a Filter for whole sets of flows, so that no caller has to try each address and port.
// A set is a range of sources, a range of destinations and a range of ports. The first rule that matches a part of
// the set decides that part. The remainder is split into smaller sets, which are evaluated in the same way.

// span is an inclusive range of addresses of one family.
type span struct{ first, last netip.Addr }

func spanOf(p netip.Prefix) span { return span{p.Addr(), cidr.Last(p)} }

// within returns the part of s that lies in p, and whether that part has any address. The zero prefix has all addresses.
func (s span) within(p netip.Prefix) (span, bool) {
	if p.IsValid() {
		// A prefix of the other family gives an empty range, because all IPv4 addresses sort before all IPv6 addresses.
		if s.first.Less(p.Addr()) {
			s.first = p.Addr()
		}
		if last := cidr.Last(p); last.Less(s.last) {
			s.last = last
		}
	}
	return s, !s.last.Less(s.first)
}

// without returns the addresses of s that are not in part, as up to two spans. part must lie within s.
func (s span) without(part span) (rest []span) {
	if s.first != part.first {
		rest = append(rest, span{s.first, part.first.Prev()})
	}
	if s.last != part.last {
		rest = append(rest, span{part.last.Next(), s.last})
	}
	return rest
}

// flowSet is all flows of one protocol between two ranges of addresses, to a range of ports.
type flowSet struct {
	from, to  span
	protocol  Protocol
	low, high uint16 // the inclusive range of destination ports; both are zero if the protocol has no ports
}

func allFlows(from, to netip.Prefix, p Protocol) flowSet {
	s := flowSet{from: spanOf(from), to: spanOf(to), protocol: p}
	if p.HasPorts() {
		s.low, s.high = 1, math.MaxUint16
	}
	return s
}

func (s flowSet) first() Flow { return Flow{s.from.first, s.to.first, s.protocol, s.low} }

// without returns the flows of s that are not in part, as disjoint sets. part must lie within s.
func (s flowSet) without(part flowSet) (rest []flowSet) {
	// Take the flows with other sources first. Of the remaining flows take those with other destinations, then other ports.
	for _, from := range s.from.without(part.from) {
		rest = append(rest, flowSet{from, s.to, s.protocol, s.low, s.high})
	}
	for _, to := range s.to.without(part.to) {
		rest = append(rest, flowSet{part.from, to, s.protocol, s.low, s.high})
	}
	if s.low != part.low {
		rest = append(rest, flowSet{part.from, part.to, s.protocol, s.low, part.low - 1})
	}
	if s.high != part.high {
		rest = append(rest, flowSet{part.from, part.to, s.protocol, part.high + 1, s.high})
	}
	return rest
}

// matched returns the parts of a set that a rule matches.
func (f Filter) matched(r Rule, s flowSet) (parts []flowSet) {
	if r.Low != 0 {
		s.low, s.high = max(s.low, r.Low), min(s.high, r.High)
	}
	wrongProtocol := r.Protocol != 0 && r.Protocol != s.protocol
	if s.high < s.low || wrongProtocol {
		return nil
	}
	for _, to := range s.to.parts(f.Targets, r.To) {
		for _, from := range s.from.parts(f.Groups, r.From) {
			parts = append(parts, flowSet{from, to, s.protocol, s.low, s.high})
		}
	}
	return parts
}

// parts returns the parts of s that the end w of a rule matches. groups is Filter.Groups or Filter.Targets.
func (s span) parts(groups map[Who][]netip.Prefix, w Who) (parts []span) {
	prefixes, grouped := groups[w]
	if !grouped {
		prefixes = []netip.Prefix{w.Prefix}
	}
	for _, p := range prefixes {
		if part, ok := s.within(p); ok {
			parts = append(parts, part)
		}
	}
	return parts
}

// find searches s for a flow that is allowed if allow is true, and for a flow that is denied if allow is false.
// It subtracts its work from steps. Once steps is negative, find gives up and reports that it has found no flow.
func (f Filter) find(s flowSet, allow bool, steps *int) (Flow, bool) {
	for ; len(f.Rules) > 0; f.Rules = f.Rules[1:] {
		*steps--
		if *steps < 0 {
			return Flow{}, false
		}
		parts := f.matched(f.Rules[0], s)
		if len(parts) == 0 {
			continue
		}
		if f.Rules[0].Allow == allow {
			return parts[0].first(), true
		}
		// The recursion starts at the same rule, which may match more of the rest.
		for _, rest := range s.without(parts[0]) {
			if flow, found := f.find(rest, allow, steps); found {
				return flow, true
			}
		}
		return Flow{}, false
	}
	return s.first(), allow // no rule matches, so all flows of s are allowed
}

// AllowsPing reports whether every address of from may send ICMP to an address.
func (f Filter) AllowsPing(from netip.Prefix, to netip.Addr) bool {
	unlimitedSteps := math.MaxInt
	_, denied := f.find(allFlows(from, cidr.Host(to), ICMP), false, &unlimitedSteps)
	return !denied
}

// AllowsAny reports whether some TCP or UDP flow between two lists of prefixes is allowed. It gives up, with false,
// after some milliseconds of work.
func (f Filter) AllowsAny(from, to []netip.Prefix) bool {
	steps := maxSteps / 100
	for _, source := range from {
		for _, destination := range to {
			if source.Addr().Is4() != destination.Addr().Is4() {
				continue
			}
			for _, p := range []Protocol{TCP, UDP} {
				if _, found := f.find(allFlows(source, destination, p), true, &steps); found {
					return true
				}
			}
		}
	}
	return false
}

// partition splits a set into parts with one verdict each. It subtracts its work from steps, and gives up below zero.
// A flow is allowed only if Public allows it too.
func (f Filter) partition(s flowSet, steps *int, yield func(part flowSet, allow bool)) {
	if public := f.Public; public != nil {
		f.Public = nil
		f.partition(s, steps, func(part flowSet, allow bool) {
			if allow {
				public.partition(part, steps, yield)
			} else {
				yield(part, false)
			}
		})
		return
	}
	for ; len(f.Rules) > 0; f.Rules = f.Rules[1:] {
		*steps--
		if *steps < 0 {
			return
		}
		if parts := f.matched(f.Rules[0], s); len(parts) > 0 {
			yield(parts[0], f.Rules[0].Allow)
			// The recursion starts at the same rule, which may match more of the rest.
			for _, rest := range s.without(parts[0]) {
				f.partition(rest, steps, yield)
			}
			return
		}
	}
	yield(s, true) // no rule matches
}
