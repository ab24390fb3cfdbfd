package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// inboundFilters are the foreign filter chains that a packet from an uplink may traverse.
//
// An exit repeats the port forwards of its host for the users of the exit (NAT reflection). That must open only the ports
// that are certainly open to the internet, so the question here is whether any rule may drop the packet.
// A rule that cannot be evaluated therefore counts as a drop, unlike in ruleset.evaluate, which looks for a certain drop.
type inboundFilters struct {
	// A packet passes beforeDNAT and afterDNAT, and then either input or forward. forward includes the postrouting hook.
	beforeDNAT, afterDNAT, input, forward []foreignChain
	unreadable                            bool // a table of iptables-legacy could not be read, so no packet certainly passes
}

// add appends a chain to the list for its hook. A chain with the same priority as DNAT may run before or after DNAT, and
// is in both lists. A chain of iptables-legacy has no priority, and its tables raw and mangle precede DNAT.
func (f *inboundFilters) add(c foreignChain) {
	base := c.base
	if base.Hooknum == nil || base.Type == nftables.ChainTypeNAT { // not a base chain, or not a filter
		return
	}
	netdevIngress := base.Table.Family == nftables.TableFamilyNetdev && *base.Hooknum == *nftables.ChainHookIngress
	switch {
	case netdevIngress, *base.Hooknum == inetIngress:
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

// mayDrop reports whether the chain may drop any packet with the known properties of p.
func (c foreignChain) mayDrop(p packet) bool {
	// A chain for the other address family drops nothing. A chain of family netdev sees both families.
	if !c.sees(p) && c.base.Table.Family != nftables.TableFamilyNetdev {
		return false
	}
	w := &traversal{ruleset: c.rules, packet: p, rulesLeft: ruleLimit}
	drops, returns := w.possibleVerdicts(c.base, depthLimit)
	unreadable := len(c.rules.errs) > 0
	droppedByPolicy := returns && c.base.Policy != nil && *c.base.Policy == nftables.ChainPolicyDrop
	return drops || unreadable || droppedByPolicy
}

// possibleVerdicts reports whether a chain may drop the packet, and otherwise whether the packet may return from the chain.
// It follows every rule that may match. A missing chain counts as a drop, and so does reaching the limit on the depth of
// jumps or on the number of rules.
func (w *traversal) possibleVerdicts(c *nftables.Chain, depth int) (drops, returns bool) {
	if c == nil || depth == 0 {
		return true, false
	}
	for _, r := range w.ruleset.rulesOf(c) {
		w.rulesLeft--
		if w.rulesLeft < 0 {
			return true, false
		}
		m := w.newMatcher(c)
		matched := m.rule(r)
		v, ok := verdictOf(r)
		switch {
		case matched == noMatch:
			continue
		case m.verdict != nil: // a verdict map has an element for the packet
			v = *m.verdict
		case slices.ContainsFunc(r.Exprs, hasUnknownVerdict):
			return true, false
		case !ok: // the rule only counts, logs or changes the packet
			continue
		}
		switch v.Kind {
		case expr.VerdictContinue:
			continue
		case expr.VerdictAccept: // the packet is neither dropped, nor does it return
		case expr.VerdictReturn:
			returns = true
		case expr.VerdictJump, expr.VerdictGoto:
			targetDrops, targetReturns := w.possibleVerdicts(w.ruleset.chains[keyOf(c.Table, v.Chain)], depth-1)
			if targetDrops {
				return true, false
			}
			if targetReturns && v.Kind == expr.VerdictJump {
				continue
			}
			returns = returns || targetReturns
		default: // drop, or a verdict such as queue that may end in a drop
			return true, false
		}
		if matched == certainMatch { // the packet reaches no later rule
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
