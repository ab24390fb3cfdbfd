package fw

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// This file finds out whether any packet of a tunnel can reach a statement that offloads its flow.
//
// The search never misses such a statement, because it uses one fact only: the packet comes from the tunnel, or goes to the
// tunnel. It evaluates the comparisons of that interface. Every other match may hold or fail, and the search follows both cases.

// offloadTarget is the iptables target of OpenWrt 18.06 to 21.02.
const offloadTarget = "FLOWOFFLOAD"

// offloadingChain returns a chain in which a packet from or to the tunnel may be offloaded, or nil.
func (c foreignChain) offloadingChain(tunnel string) *nftables.Chain {
	index := indexOf(tunnel)
	for _, p := range []packet{{in: tunnel, inIndex: index}, {out: tunnel, outIndex: index}} {
		s := offloadSearch{traversal: &traversal{ruleset: c.rules, packet: p}, returns: make(map[*nftables.Chain]bool)}
		s.visit(c.base)
		if s.found != nil {
			return s.found
		}
	}
	return nil
}

// offloadSearch follows the packets of one tunnel and one direction through a base chain.
type offloadSearch struct {
	*traversal
	returns map[*nftables.Chain]bool // the result of visit for each chain so far
	found   *nftables.Chain          // a chain that may offload a packet
}

// visit searches a chain once, and reports whether a packet may return from the chain to its caller.
func (s *offloadSearch) visit(c *nftables.Chain) (mayReturn bool) {
	if c == nil || s.found != nil {
		return true
	}
	if mayReturn, visited := s.returns[c]; visited {
		return mayReturn
	}
	s.returns[c] = true // the kernel refuses loops, but a loop must not hang the search
	s.returns[c] = s.followRules(c)
	return s.returns[c]
}

// followRules is visit for a chain that the search has not entered yet.
func (s *offloadSearch) followRules(c *nftables.Chain) (mayReturn bool) {
	for _, r := range s.ruleset.rulesOf(c) {
		// A rule can only name a flowtable of its own table (nft_flow_offload_init in net/netfilter/nft_flow_offload.c).
		if r == unreadableRule && s.ruleset.mayHaveFlowtable(c.Table) {
			s.found = c
		}
		goesOn := false // a packet may continue with the next rule
		for _, v := range s.verdicts(c, r) {
			target := s.ruleset.chains[keyOf(c.Table, v.Chain)]
			switch v.Kind {
			case expr.VerdictAccept, expr.VerdictDrop:
			case expr.VerdictReturn:
				mayReturn = true
			case expr.VerdictGoto:
				mayReturn = s.visit(target) || mayReturn
			case expr.VerdictJump:
				goesOn = s.visit(target) || goesOn
			default:
				goesOn = true
			}
		}
		if !goesOn {
			return mayReturn
		}
	}
	return true
}

// verdicts returns every verdict that a rule may give, with "continue" if the rule may give none.
// It sets s.found if a packet may reach a statement that offloads. The kernel runs a rule from left to right, so
// a match after that statement does not count.
func (s *offloadSearch) verdicts(c *nftables.Chain, r *nftables.Rule) []expr.Verdict {
	none := expr.Verdict{Kind: expr.VerdictContinue}
	m := s.newMatcher(c)
	matched := certainMatch
	var verdicts []expr.Verdict
	for _, e := range r.Exprs {
		if offloads(e) {
			s.found = c
		}
		result := m.interfaceMatch(e)
		if result == noMatch {
			return []expr.Verdict{none}
		}
		if result == unknownMatch {
			verdicts = append(verdicts, s.ruleset.verdictsOfMap(c.Table, e)...)
		}
		matched = min(matched, result)
	}
	v, hasVerdict := m.ruleVerdict(r)
	if hasVerdict {
		verdicts = append(verdicts, v)
	}
	if !hasVerdict || matched != certainMatch {
		verdicts = append(verdicts, none)
	}
	return verdicts
}

// interfaceMatch is matcher.expression for a packet of which only an interface is known.
func (m *matcher) interfaceMatch(e expr.Any) matchResult {
	if load, ok := e.(*expr.Meta); ok && metaProperties[load.Key] != 0 {
		return m.expression(e)
	}
	defer clear(m.regs) // an interface counts only in the expression that follows its load
	switch e := e.(type) {
	case *expr.Cmp, *expr.Verdict, *expr.Counter, *expr.Log:
		return m.expression(e)
	case *expr.Lookup:
		if m.traversal.ruleset.decidesLookup(m.table, e.SetName, m.regs[e.SourceRegister]) {
			return m.expression(e)
		}
	case *expr.Match:
		if e.Name == "comment" {
			return certainMatch
		}
	}
	return unknownMatch
}

func offloads(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.FlowOffload:
		return true
	case *expr.Target:
		return e.Name == offloadTarget
	}
	return false
}

// verdictsOfMap returns all verdicts of the verdict map in which e looks a key up. It returns nothing for another expression.
// A map without elements may be unreadable, so its verdicts are a jump to each regular chain of the table.
func (rs *ruleset) verdictsOfMap(t *nftables.Table, e expr.Any) (verdicts []expr.Verdict) {
	lookup, ok := e.(*expr.Lookup)
	if !ok || !lookup.IsDestRegSet || lookup.DestRegister != unix.NFT_REG_VERDICT {
		return nil
	}
	for _, element := range rs.elementsOf(t, lookup.SetName) {
		if v, ok := decodeVerdict(element.Val); ok {
			verdicts = append(verdicts, v)
		}
	}
	if len(verdicts) > 0 {
		return verdicts
	}
	for key, c := range rs.chains {
		if key == keyOf(t, c.Name) && c.Hooknum == nil {
			verdicts = append(verdicts, expr.Verdict{Kind: expr.VerdictJump, Chain: c.Name})
		}
	}
	slices.SortFunc(verdicts, func(a, b expr.Verdict) int { return cmp.Compare(a.Chain, b.Chain) }) // each search names the same chain
	return verdicts
}

// decidesLookup reports whether the present elements of a set decide the lookup of a key, until the next transaction.
// Repair searches again after each transaction.
func (rs *ruleset) decidesLookup(t *nftables.Table, name string, key value) bool {
	if key.kind == kindUnknown {
		return false
	}
	set, err := rs.conn.GetSetByName(t, name)
	if err != nil {
		rs.errs = append(rs.errs, fmt.Errorf("read set %s of %s %s: %w", name, familyName(t.Family), t.Name, err))
		return false
	}
	changesByItself := set.Dynamic || set.HasTimeout
	// For intervals of interface indexes, nft converts the byte order with an expression that the library omits.
	convertsKey := set.Interval && key.kind != kindIfname
	mayBeUnreadable := len(rs.elementsOf(t, name)) == 0
	return !changesByItself && !convertsKey && !mayBeUnreadable
}

// mayHaveFlowtable reports whether a table has a flowtable. If that cannot be read, it records the error and returns true.
func (rs *ruleset) mayHaveFlowtable(t *nftables.Table) bool {
	flowtables, err := rs.conn.ListFlowtables(t)
	if err != nil {
		rs.errs = append(rs.errs, fmt.Errorf("list flowtables of %s %s: %w", familyName(t.Family), t.Name, err))
	}
	return len(flowtables) > 0 || err != nil
}
