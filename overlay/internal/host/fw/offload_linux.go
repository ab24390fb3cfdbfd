package fw

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// A flowtable forwards the packets of established connections in the ingress hook, past all chains of the ACL
// (Documentation/networking/nf_flowtable.rst). No rule in our tables can prevent that. So this file only finds the
// foreign rules that add connections to a flowtable, and the gateway reports them.

// offloadTarget is the iptables target of OpenWrt 18.06 to 21.02.
const offloadTarget = "FLOWOFFLOAD"

// Offloading returns the foreign chain that may offload the connections of a tunnel, as of the last Apply or Repair.
// It returns nil if there is no such chain.
func (f *Firewall) Offloading() *Offloading {
	f.lock()
	defer f.unlock()
	return f.foreignNAT.offloading
}

// FindOffloading returns a foreign chain that may offload the connections of the overlay interface link or of an attached
// interface, or nil. It needs no running gateway, and changes nothing.
func FindOffloading(link string, attached []string) (found *Offloading, err error) {
	f := &Firewall{link: link}
	err = inspectRuleset(func(rs *ruleset, chains []*nftables.Chain) {
		rules, _ := f.readForeignRules(rs, chains)
		found = rules.offloading(append([]string{link}, attached...))
	})
	if err != nil {
		return nil, fmt.Errorf("firewall: %w", err)
	}
	return found, nil
}

// offloading returns the first foreign chain that may offload the connections of one of the tunnels, or nil.
// It searches the forward chains and the targets of their jumps.
func (r foreignRules) offloading(tunnels []string) *Offloading {
	for _, c := range r.forward {
		if found := c.offloadingChain(c.base, tunnels, make(map[*nftables.Chain]bool)); found != nil {
			return &Offloading{
				Chain:      fmt.Sprintf("chain %s of table %s %s", found.Name, familyName(found.Table.Family), found.Table.Name),
				Unreadable: slices.Contains(c.rules.rulesOf(found), unreadableRule),
				Tunnels:    tunnels,
			}
		}
	}
	return nil
}

// offloadingChain returns the first chain with a rule that may offload the connections of one of the tunnels, or nil.
// It searches chain and the chains that chain jumps to.
func (c foreignChain) offloadingChain(chain *nftables.Chain, tunnels []string, visited map[*nftables.Chain]bool) *nftables.Chain {
	if chain == nil || visited[chain] {
		return nil
	}
	visited[chain] = true
	for _, r := range c.rules.rulesOf(chain) {
		// A rule can only name a flowtable of its own table (nft_flow_offload_init in net/netfilter/nft_flow_offload.c).
		if r == unreadableRule && c.rules.mayHaveFlowtable(chain.Table) {
			return chain
		}
		if !slices.ContainsFunc(tunnels, func(link string) bool { return mayMatchLink(r, link) }) {
			continue
		}
		if slices.ContainsFunc(r.Exprs, offloads) {
			return chain
		}
		v, _ := verdictOf(r)
		if found := c.offloadingChain(c.rules.chains[keyOf(chain.Table, v.Chain)], tunnels, visited); found != nil {
			return found
		}
	}
	return nil
}

// mayHaveFlowtable reports whether a table has a flowtable. If that cannot be read, it records the error and returns true.
func (rs *ruleset) mayHaveFlowtable(t *nftables.Table) bool {
	flowtables, err := rs.conn.ListFlowtables(t)
	if err != nil {
		rs.errs = append(rs.errs, fmt.Errorf("list flowtables of %s %s: %w", familyName(t.Family), t.Name, err))
	}
	return len(flowtables) > 0 || err != nil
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

// mayMatchLink reports whether a rule may match a packet from or to link. It is false only if the rule's comparisons of
// interface names exclude link both as the incoming and as the outgoing interface.
func mayMatchLink(r *nftables.Rule, link string) bool {
	name := append([]byte(link), 0)
	excluded := make(map[expr.MetaKey]bool)
	for i := 1; i < len(r.Exprs); i++ {
		load, isMeta := r.Exprs[i-1].(*expr.Meta)
		compare, isCmp := r.Exprs[i].(*expr.Cmp)
		if !isMeta || !isCmp {
			continue
		}
		// A name with a wildcard has no final NUL.
		equal := bytes.HasPrefix(name, compare.Data) || bytes.HasPrefix(compare.Data, name)
		negated := compare.Op == expr.CmpOpNeq
		if equal == negated { // the comparison fails for link
			excluded[load.Key] = true
		}
	}
	return !excluded[expr.MetaKeyIIFNAME] || !excluded[expr.MetaKeyOIFNAME]
}
