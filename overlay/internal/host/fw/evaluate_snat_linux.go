package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// This file finds out whether foreign SNAT rules change the source of a packet, by interpreting the rules. Only some
// properties of the packet are known. If a rule that may or may not match would decide the result, the result is
// snatUnknown. The exception is an uncertain masquerade rule, which the evaluation skips. snatResultOf is the entry point.

// snatResult is the effect of SNAT rules on the source of a packet. Of several chains, the highest value counts.
type snatResult int

const (
	snatNone       snatResult = iota
	snatMasquerade            // the packet gets the address of the outgoing interface
	snatOther                 // the packet gets another address
	snatUnknown               // the rules cannot be evaluated
)

// nextStep says where a packet continues after a rule.
type nextStep int

const (
	nextRule       nextStep = iota // in the same chain
	returnToCaller                 // after the jump to this chain
	endOfBaseChain                 // past all rules of the base chain
)

// snatChain evaluates a chain until the source of the packet is decided, or the packet returns from the chain.
func (w *traversal) snatChain(c *nftables.Chain, depth int) (snatResult, nextStep) {
	for _, r := range w.ruleset.rulesOf(c) {
		w.rulesLeft--
		if w.rulesLeft < 0 || depth == 0 {
			return snatUnknown, endOfBaseChain
		}
		m := w.newMatcher(c)
		matched := m.rule(r)
		if matched == noMatch {
			continue
		}
		result, next := w.snatRule(r, m, depth)
		switch {
		case next == nextRule:
			continue
		case matched == unknownMatch && result == snatMasquerade:
			continue // a later rule may masquerade the packet for certain
		case matched == unknownMatch:
			return snatUnknown, endOfBaseChain
		default:
			return result, next
		}
	}
	return snatNone, returnToCaller
}

// snatRule returns the effect of a rule that matches.
func (w *traversal) snatRule(r *nftables.Rule, m *matcher, depth int) (snatResult, nextStep) {
	if slices.ContainsFunc(r.Exprs, masquerades) {
		return snatMasquerade, endOfBaseChain
	}
	if slices.ContainsFunc(r.Exprs, translatesSource) {
		return snatOther, endOfBaseChain
	}
	v, ok := m.ruleVerdict(r)
	if !ok {
		return snatNone, nextRule
	}
	switch v.Kind {
	case expr.VerdictContinue:
		return snatNone, nextRule
	case expr.VerdictReturn:
		return snatNone, returnToCaller
	case expr.VerdictJump, expr.VerdictGoto:
		target := w.ruleset.chains[keyOf(m.table, v.Chain)]
		if target == nil {
			return snatUnknown, endOfBaseChain
		}
		result, next := w.snatChain(target, depth-1)
		if next == returnToCaller && v.Kind == expr.VerdictJump {
			next = nextRule
		}
		return result, next
	}
	return snatNone, endOfBaseChain // a final verdict, such as accept, ends the chain without SNAT
}

func masquerades(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Masq:
		return true
	case *expr.Target:
		return e.Name == "MASQUERADE"
	}
	return false
}

func translatesSource(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Masq:
		return true
	case *expr.NAT:
		return e.Type == expr.NATTypeSourceNAT
	case *expr.Target:
		return slices.Contains([]string{"MASQUERADE", "SNAT", "NETMAP"}, e.Name)
	}
	return false
}

// hasFixedSNAT reports whether the chain may lead to a rule that translates the source, and does not masquerade.
func (c foreignChain) hasFixedSNAT() bool {
	mayTranslate := func(e expr.Any) bool {
		lookup, isLookup := e.(*expr.Lookup)
		isVerdictMap := isLookup && lookup.IsDestRegSet && lookup.DestRegister == unix.NFT_REG_VERDICT // leads to any chain
		return isVerdictMap || translatesSource(e) && !masquerades(e)
	}
	chains := []*nftables.Chain{c.base}
	for i := 0; i < len(chains); i++ { // the loop appends the targets of jumps
		for _, r := range c.rules.rulesOf(chains[i]) {
			if r == unreadableRule || slices.ContainsFunc(r.Exprs, mayTranslate) {
				return true
			}
			v, _ := verdictOf(r)
			if target := c.rules.chains[keyOf(c.base.Table, v.Chain)]; target != nil && !slices.Contains(chains, target) {
				chains = append(chains, target)
			}
		}
	}
	return false
}

// snatResultOf evaluates the SNAT chains for a packet that has no mark.
func (r foreignRules) snatResultOf(p packet) (all snatResult) {
	p.unmarked = true
	for _, c := range r.sourceNAT {
		if c.sees(p) {
			w := &traversal{ruleset: c.rules, packet: p, rulesLeft: ruleLimit}
			result, _ := w.snatChain(c.base, depthLimit)
			all = max(all, result)
		}
	}
	return all
}
