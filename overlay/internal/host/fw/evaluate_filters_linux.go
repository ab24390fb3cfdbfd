package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// inboundFilters are the foreign filter chains that a packet from an uplink may traverse. Unlike ruleset.evaluate, which
// looks for a certain drop, they take every rule that cannot be evaluated for a drop.
type inboundFilters struct {
	beforeDNAT, afterDNAT, input, forward []foreignChain
	unreadable                            bool
}

// add files a chain under its hook. A chain of iptables-legacy has no priority, and its tables raw and mangle precede DNAT.
func (f *inboundFilters) add(c foreignChain) {
	base := c.base
	switch {
	case base.Hooknum == nil || base.Type == nftables.ChainTypeNAT:
	case base.Table.Family == nftables.TableFamilyNetdev && *base.Hooknum == *nftables.ChainHookIngress, *base.Hooknum == inetIngress:
		f.beforeDNAT = append(f.beforeDNAT, c)
	case isAtHook(base, nftables.ChainHookPrerouting):
		if base.Priority == nil || *base.Priority <= *nftables.ChainPriorityNATDest {
			f.beforeDNAT = append(f.beforeDNAT, c)
		}
		if base.Priority != nil && *base.Priority >= *nftables.ChainPriorityNATDest {
			f.afterDNAT = append(f.afterDNAT, c)
		}
	case isAtHook(base, nftables.ChainHookInput):
		f.input = append(f.input, c)
	case isAtHook(base, nftables.ChainHookForward), isAtHook(base, nftables.ChainHookPostrouting):
		f.forward = append(f.forward, c)
	}
}

// addLegacy adds the chains of the loaded tables of iptables-legacy.
func (f *inboundFilters) addLegacy(l legacy, tables []string) {
	for _, hook := range []legacyHook{
		{"raw", "PREROUTING", nftables.ChainHookPrerouting},
		{"mangle", "PREROUTING", nftables.ChainHookPrerouting},
		{"mangle", "INPUT", nftables.ChainHookInput},
		{"mangle", "FORWARD", nftables.ChainHookForward},
		{"mangle", "POSTROUTING", nftables.ChainHookPostrouting},
		{"filter", "INPUT", nftables.ChainHookInput},
		legacyForward,
	} {
		if !slices.Contains(tables, hook.table) {
			continue
		}
		rs, base, err := l.read(hook)
		if err != nil {
			f.unreadable = true
			return
		}
		f.add(foreignChain{rs, base})
	}
}

// admit reports whether a packet certainly passes all chains. The arguments are the packet before and after DNAT.
func (f *inboundFilters) admit(before, after packet) bool {
	pass := func(chains []foreignChain, p packet) bool {
		return !slices.ContainsFunc(chains, func(c foreignChain) bool { return c.mayDrop(p) })
	}
	last := f.input
	if after.forwarded {
		last = f.forward
	}
	return !f.unreadable && pass(f.beforeDNAT, before) && pass(f.afterDNAT, after) && pass(last, after)
}

// mayDrop reports whether the chain may drop any of the packets that p stands for.
func (c foreignChain) mayDrop(p packet) bool {
	if !c.sees(p) && c.base.Table.Family != nftables.TableFamilyNetdev {
		return false
	}
	w := &traversal{rs: c.rules, p: p, rulesLeft: ruleLimit}
	drops, returns := w.possibleVerdicts(c.base, depthLimit)
	return drops || len(c.rules.errs) > 0 || returns && c.base.Policy != nil && *c.base.Policy == nftables.ChainPolicyDrop
}

// possibleVerdicts reports whether a chain may drop the packet, and otherwise whether the packet may return from the chain.
func (w *traversal) possibleVerdicts(c *nftables.Chain, depth int) (drops, returns bool) {
	if c == nil || depth == 0 {
		return true, false
	}
	for _, r := range w.rs.rulesOf(c) {
		w.rulesLeft--
		if w.rulesLeft < 0 {
			return true, false
		}
		m := &matcher{traversal: w, table: c.Table, regs: make(map[uint32]value)}
		matched := m.rule(r)
		v, ok := verdictOf(r)
		switch {
		case matched == noMatch:
			continue
		case m.verdict != nil:
			v = *m.verdict
		case slices.ContainsFunc(r.Exprs, hasUnknownVerdict):
			return true, false
		case !ok:
			continue
		}
		switch v.Kind {
		case expr.VerdictContinue:
			continue
		case expr.VerdictAccept:
		case expr.VerdictReturn:
			returns = true
		case expr.VerdictJump, expr.VerdictGoto:
			targetDrops, targetReturns := w.possibleVerdicts(w.rs.chains[keyOf(c.Table, v.Chain)], depth-1)
			if targetDrops {
				return true, false
			}
			if targetReturns && v.Kind == expr.VerdictJump {
				continue
			}
			returns = returns || targetReturns
		default:
			return true, false
		}
		if matched == certainMatch {
			return false, returns
		}
	}
	return false, true
}

// nonTerminating are targets of iptables after which a packet continues with the next rule (iptables-extensions(8)).
var nonTerminating = []string{"CHECKSUM", "CLASSIFY", "CONNMARK", "CT", "DSCP", "HL", "LOG", "MARK", "NFLOG", "SET", "TCPMSS", "TOS", "TRACE", "TTL"}

// hasUnknownVerdict reports whether an expression is a verdict map, or a target that may end the traversal.
func hasUnknownVerdict(e expr.Any) bool {
	switch e := e.(type) {
	case *expr.Lookup:
		return e.IsDestRegSet && e.DestRegister == unix.NFT_REG_VERDICT
	case *expr.Target:
		return !slices.Contains(nonTerminating, e.Name)
	}
	return false
}
