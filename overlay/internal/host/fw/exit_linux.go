package fw

import (
	"slices"

	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// exitChains returns the chains of an exit node, which forwards connections from the mesh to the internet.
// Chain "internet" lets only the destinations in e.Internet pass, and chain "from-uplink" only replies.
//
// The caller adds the two lists of rules to other chains. toInternet are the last rules before the drop of the chains
// "inbound" and "attached", and jumps are rules of the forward chain.
func exitChains(e Exit) (toInternet, jumps [][]expr.Any, chains []chainRules) {
	if len(e.Uplinks) == 0 {
		return nil, nil, nil
	}
	internet := restrictTo("internet", nil, e.Internet, nil)
	replies := restrictTo("from-uplink", nil, nil, [][]expr.Any{slices.Concat(matchReply(), withVerdict(expr.VerdictReturn))})
	for _, uplink := range e.Uplinks {
		toInternet = append(toInternet, slices.Concat(matchOutput(uplink), goTo(internet.chain.Name)))
	}
	for _, s := range e.RepliesOnly {
		jumps = append(jumps, slices.Concat(matchInput(s.Link), matchFamily(familyOf(s.Prefix)), jumpTo(replies.chain.Name)))
	}
	return toInternet, jumps, []chainRules{internet, replies}
}

// BlocksExit reports whether foreign forward chains certainly drop every new connection from the overlay to the internet,
// on each of the default routes in uplinks. It returns false if there is no such route, or if the rules cannot be read.
func (f *Firewall) BlocksExit(uplinks []hostnet.HostRoute) bool {
	f.lock()
	defer f.unlock()
	c, err := f.conn()
	if err != nil {
		return false
	}
	chains, err := c.ListChains()
	if err != nil {
		return false
	}
	rules, _ := f.readForeignRules(newRuleset(c, chains), chains)
	for _, r := range uplinks {
		p := packet{family: familyOf(r.Prefix), in: f.link, inIndex: indexOf(f.link), out: r.Interface, outIndex: indexOf(r.Interface)}
		drops := func(c foreignChain) bool {
			o := c.rules.evaluate(c.base, p)
			return c.sees(p) && o.drop && !o.mayAccept && len(c.rules.errs) == 0
		}
		if !slices.ContainsFunc(rules.forward, drops) {
			return false
		}
	}
	return len(uplinks) > 0
}
