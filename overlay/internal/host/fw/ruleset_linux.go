package fw

import (
	"errors"
	"fmt"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// ruleset has the foreign chains that an evaluation follows a packet through. It reads the rules of a chain, or the
// elements of a set, from the kernel when they are first needed, and caches them. A failed read does not end the
// evaluation; a caller that needs a reliable result checks errs afterwards.
type ruleset struct {
	legacy string // the command of iptables-legacy, whose rules are all cached; "" for nftables
	conn   *nftables.Conn
	chains map[chainKey]*nftables.Chain
	rules  map[chainKey][]*nftables.Rule
	sets   map[setKey][]nftables.SetElement
	errs   []error // the failed reads of rules and sets
}

type chainKey struct {
	family      nftables.TableFamily
	table, name string
}

type setKey chainKey

func newRuleset(c *nftables.Conn, chains []*nftables.Chain) *ruleset {
	rs := &ruleset{
		conn:   c,
		chains: make(map[chainKey]*nftables.Chain),
		rules:  make(map[chainKey][]*nftables.Rule),
		sets:   make(map[setKey][]nftables.SetElement),
	}
	for _, ch := range chains {
		rs.chains[keyOf(ch.Table, ch.Name)] = ch
	}
	return rs
}

// inspectRuleset calls inspect with one generation of the host's nftables ruleset, and changes nothing.
// It calls inspect again if the ruleset has changed meanwhile, or if a read has failed with a transient error.
// inspect must therefore overwrite its earlier results.
func inspectRuleset(inspect func(rs *ruleset, chains []*nftables.Chain)) error {
	var k kernel
	return k.readConsistently(func() error {
		c, err := k.conn()
		if err != nil {
			return err
		}
		chains, err := c.ListChains()
		if err != nil {
			return fmt.Errorf("list chains: %w", kernelError(err))
		}
		rs := newRuleset(c, chains)
		inspect(rs, chains)
		if err := errors.Join(rs.errs...); transient(err) {
			return err
		}
		return nil
	})
}

func keyOf(t *nftables.Table, name string) chainKey { return chainKey{t.Family, t.Name, name} }

// hasChain reports whether the table of the chain beside also has a chain with the given name.
func (rs *ruleset) hasChain(beside *nftables.Chain, name string) bool {
	return rs.chains[keyOf(beside.Table, name)] != nil
}

// unreadableRule stands for rules that cannot be read. Such rules may accept any packet. The empty Range expresses that,
// because it compares a register that nothing has loaded, and therefore evaluates to unknownMatch.
var unreadableRule = &nftables.Rule{Exprs: []expr.Any{&expr.Range{}, &expr.Verdict{Kind: expr.VerdictAccept}}}

// rulesOf returns the rules of a chain. If they cannot be read, it records the error and returns only unreadableRule.
func (rs *ruleset) rulesOf(c *nftables.Chain) []*nftables.Rule {
	k := keyOf(c.Table, c.Name)
	rules, ok := rs.rules[k]
	if !ok {
		var err error
		rules, err = rs.conn.GetRules(c.Table, c)
		if err != nil { // the library cannot decode some expressions, such as expr.Ct with a direction
			rs.errs = append(rs.errs, fmt.Errorf("list rules of %s %s %s: %w", familyName(k.family), k.table, k.name, err))
			rules = []*nftables.Rule{unreadableRule}
		}
		rs.rules[k] = rules
	}
	return rules
}

// elementsOf returns the elements of a set or map. If they cannot be read, it records the error and returns no elements.
func (rs *ruleset) elementsOf(t *nftables.Table, set string) []nftables.SetElement {
	k := setKey(keyOf(t, set))
	elements, ok := rs.sets[k]
	if !ok {
		var err error
		elements, err = rs.conn.GetSetElements(&nftables.Set{Table: t, Name: set})
		if err != nil {
			rs.errs = append(rs.errs, fmt.Errorf("list set %s of %s %s: %w", set, familyName(k.family), k.table, err))
		}
		rs.sets[k] = elements
	}
	return elements
}

// verdictOf returns the verdict of a rule that matches; ok is false for a rule that only counts, logs or changes
// the packet. verdictOf ignores verdict maps.
func verdictOf(r *nftables.Rule) (v expr.Verdict, ok bool) {
	for _, e := range r.Exprs {
		switch e := e.(type) {
		case *expr.Verdict:
			return *e, true
		case *expr.Reject:
			return expr.Verdict{Kind: expr.VerdictDrop}, true
		case *expr.Queue:
			return expr.Verdict{Kind: expr.VerdictQueue}, true
		case *expr.Target:
			if e.Name == "REJECT" {
				return expr.Verdict{Kind: expr.VerdictDrop}, true
			}
			if e.Name == "NFQUEUE" {
				return expr.Verdict{Kind: expr.VerdictQueue}, true
			}
		}
	}
	return expr.Verdict{}, false
}

// foreignChain is a foreign base chain.
type foreignChain struct {
	rules *ruleset
	base  *nftables.Chain
}

// sees reports whether packets of p's family pass the chain. NFPROTO values are the families of tables too.
func (c foreignChain) sees(p packet) bool {
	return c.base.Table.Family == nftables.TableFamilyINet || byte(c.base.Table.Family) == p.family
}
