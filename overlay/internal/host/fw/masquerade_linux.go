package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// foreignChain is a foreign base chain.
type foreignChain struct {
	rules *ruleset
	base  *nftables.Chain
}

// sees reports whether packets of p's family pass the chain. NFPROTO values are the families of tables too.
func (c foreignChain) sees(p packet) bool {
	return c.base.Table.Family == nftables.TableFamilyINet || byte(c.base.Table.Family) == p.family
}

// fate is what rules do with the source of a packet.
type fate int

const (
	untouched  fate = iota
	masquerade      // it gets the address of the interface by which the packet leaves
	translated      // it gets another address
	unclear         // we cannot tell
)

// lastHost is an address that a host may have. Routers tend to have the first ones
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
		return masquerade, end
	}
	if slices.ContainsFunc(r.Exprs, translatesSource) {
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
