package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// natChain is a foreign base chain of type nat.
type natChain struct {
	rules *ruleset
	base  *nftables.Chain
}

// fate is what rules do with the source of a packet.
type fate int

const (
	untouched  fate = iota
	masquerade      // it gets the address of the interface by which the packet leaves
	translated      // it gets another address
	unclear         // we cannot tell
)

// masqueraded returns those of the guests whose packets into the overlay are certain to be
// masqueraded. In doubt they are left to the foreign rules: a network that is deliberately kept out of
// the mesh, such as a guest network, must not get in through our table.
func masqueraded(chains []natChain, d Desired, link string) []netip.Prefix {
	var found []netip.Prefix
	for _, p := range d.Guests {
		guest := packet{family: unix.NFPROTO_IPV4, out: link, from: lastHost(p), to: d.Far, unmarked: true}
		all := untouched
		for _, c := range chains {
			if c.base.Hooknum == nil || *c.base.Hooknum != *nftables.ChainHookPostrouting || c.base.Table.Family == nftables.TableFamilyIPv6 {
				continue
			}
			w := &walk{rs: c.rules, p: guest, left: ruleLimit}
			f, _ := w.source(c.base, depthLimit)
			all = max(all, f)
		}
		if all == masquerade {
			found = append(found, p)
		}
	}
	return found
}

// lastHost is an address that a guest may have. Hosts tend to have the first ones
// themselves, and rules about them.
func lastHost(p netip.Prefix) netip.Addr {
	if p.Bits() < 31 {
		return cidr.Last(p).Prev() // the last one is for all
	}
	return cidr.Last(p)
}

// then is where a packet goes after a rule.
type then int

const (
	next  then = iota // to the next rule
	leave             // back to the chain that called this one
	end               // past all rules of the base chain
)

// source follows a packet through a chain until its source is decided.
func (w *walk) source(c *nftables.Chain, depth int) (fate, then) {
	for _, r := range w.rs.rulesOf(c) {
		if w.left--; w.left < 0 || depth == 0 {
			return unclear, end
		}
		m := &matcher{walk: w, table: c.Table, regs: make(map[uint32]value)}
		matched := m.rule(r)
		if matched == no {
			continue
		}
		f, t := w.sourceBy(r, m, depth)
		switch {
		case t == next, matched == perhaps && f == masquerade: // a later rule may say the same for certain
		case matched == perhaps:
			return unclear, end
		default:
			return f, t
		}
	}
	return untouched, leave
}

// sourceBy says what a rule that matches does.
func (w *walk) sourceBy(r *nftables.Rule, m *matcher, depth int) (fate, then) {
	if slices.ContainsFunc(r.Exprs, masquerades) {
		w.nat = r
		return masquerade, end
	}
	if slices.ContainsFunc(r.Exprs, translatesSource) {
		w.nat = r
		return translated, end
	}
	v, ok := verdictOf(r)
	if m.verdict != nil {
		v, ok = *m.verdict, true
	}
	if !ok {
		return untouched, next
	}
	switch v.Kind {
	case expr.VerdictContinue:
		return untouched, next
	case expr.VerdictReturn:
		return untouched, leave
	case expr.VerdictJump, expr.VerdictGoto:
		target := w.rs.chains[keyOf(m.table, v.Chain)]
		if target == nil {
			return unclear, end
		}
		f, t := w.source(target, depth-1)
		if t == leave && v.Kind == expr.VerdictJump {
			t = next
		}
		return f, t
	}
	return untouched, end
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
