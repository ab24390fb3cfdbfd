package fw

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
)

// Between two runs, the main table has only the chains of Egress, so that packets of the mesh do not leave unencrypted
// through an uplink meanwhile. Every release deletes or replaces that table when it starts, so the chains do not
// outlast a downgrade (docs/decisions/0018-verdicts-are-a-cache.md).

// nextPortChain accepts the encrypted packets of a process that has not called Apply yet. The port of that process may
// differ from the port of the last run.
const nextPortChain = "egress-next-port"

// SetEgress makes the main table as it is between two runs. It needs neither a Firewall nor the overlay interface.
// It returns the same errors as Open.
func SetEgress(link string, e Egress) error {
	if err := checkLink(link); err != nil {
		return err
	}
	return (&Firewall{table: TableName(link), link: link}).setEgress(Desired{Egress: e})
}

// setEgress replaces the main table with the chains of d.Egress.
func (f *Firewall) setEgress(d Desired) error {
	have, err := f.readState()
	if err != nil {
		return err
	}
	if !d.Egress.applies() {
		return f.deleteTable()
	}
	d.hasFlowtable = have.foreignNAT.hasFlowtable
	for _, missing := range []features{f.missing, featureConntrack} {
		chains := withFirstRules(f.link, egressChains(f.link, d.without(missing), afterAll-1))
		if err = f.replaceTable(chains, contentOf(d, chains)); !errors.Is(err, errors.ErrUnsupported) {
			break
		}
	}
	return err
}

func isEgressChain(c *nftables.Chain) bool {
	return strings.HasPrefix(c.Name, "egress") || c.Name == leakChain
}

// reduceToEgress deletes all chains of the main table except those of Egress, in one transaction. Unless port is 0, it
// also lets the packets from that local UDP port pass. It deletes a table that has no chain of Egress.
func (f *Firewall) reduceToEgress(port uint16) error {
	have, err := f.readState()
	if err != nil || !have.exists {
		return err
	}
	own := slices.DeleteFunc(have.chains, func(c *nftables.Chain) bool { return !isInTable(c, f.table) })
	if !slices.ContainsFunc(own, isEgressChain) {
		return f.deleteTable()
	}
	c, err := f.conn()
	if err != nil {
		return err
	}
	others := slices.DeleteFunc(slices.Clone(own), isEgressChain)
	// The kernel refuses to delete the target of a jump (nf_tables_delchain in net/netfilter/nf_tables_api.c).
	for _, chain := range others {
		c.FlushChain(chain)
	}
	for _, chain := range others {
		c.DelChain(&nftables.Chain{Table: chain.Table, Name: chain.Name})
	}
	if port != 0 {
		acceptNextPort(c, own, port)
	}
	if err := c.Flush(); err != nil {
		return fmt.Errorf("reduce table inet %s to the rule for uplinks: %w", f.table, kernelError(err))
	}
	return nil
}

// acceptNextPort adds nextPortChain to a transaction. chains are those that the main table has now.
func acceptNextPort(c *nftables.Conn, chains []*nftables.Chain, port uint16) {
	table := chains[0].Table
	comment := userdata.AppendString(nil, userdata.TypeComment, commentPrefix+"next port")
	insert := func(chain *nftables.Chain, rule []expr.Any) {
		c.InsertRule(&nftables.Rule{Table: table, Chain: chain, Exprs: rule, UserData: comment})
	}
	next := c.AddChain(&nftables.Chain{Table: table, Name: nextPortChain})
	c.FlushChain(next)
	insert(next, slices.Concat(matchUDPPort(sourcePort, port), matchLocal(true), accept()))

	// If the chain exists already, an earlier call has added the jumps to it too.
	hasJump := slices.ContainsFunc(chains, func(chain *nftables.Chain) bool { return chain.Name == nextPortChain })
	if hasJump {
		return
	}
	for _, chain := range chains {
		isBaseChain := chain.Hooknum != nil
		if isBaseChain && isEgressChain(chain) {
			insert(chain, jumpTo(nextPortChain))
		}
	}
}
