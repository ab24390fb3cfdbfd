package fw

import (
	"fmt"
	"slices"
	"strings"

	"github.com/google/nftables"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// kernelState describes the ruleset of the kernel.
type kernelState struct {
	exists      bool              // the main table exists
	killSwitch  bool              // the table of the kill switch exists
	comments    []string          // the comments of the rules in the main table, in the order of sortComments
	chains      []*nftables.Chain // the chains of all tables
	savedCopies []string          // see Firewall.savedCopies
	rules       *ruleset          // caches the foreign rules that an evaluation has read
	foreignNAT  foreignNAT
}

// snapshot is the ruleset of one generation ID. Each transaction increments that ID, so the Firewall counts its own
// transactions, and reads the ruleset again only after a transaction of another process. The zero value is no snapshot.
type snapshot struct {
	kernelState
	read          uint32         // the generation ID at which the ruleset was read
	id            uint32         // read, plus the transactions of this Firewall since then
	killSwitchSet string         // identifies the KillSwitch that its table is known to have
	cleared       hostnet.Labels // the labels that no conntrack entry has, because no table has set them since clearLabels
}

// committed records a successful transaction of this Firewall, which has given new chains to a table of family inet.
// The transaction must have changed something, because the kernel does not count an empty transaction.
func (s *snapshot) committed(table string, chains []chainRules) {
	s.id++
	s.chains = slices.DeleteFunc(slices.Clone(s.chains), func(c *nftables.Chain) bool { return isInTable(c, table) })
	t := &nftables.Table{Family: nftables.TableFamilyINet, Name: table}
	for _, c := range chains {
		listed := *c.chain
		listed.Table = t
		s.chains = append(s.chains, &listed)
	}
}

func isInTable(c *nftables.Chain, table string) bool {
	return c.Table.Family == nftables.TableFamilyINet && c.Table.Name == table
}

// currentState is readState, but it takes the ruleset from the snapshot unless another process has changed the ruleset.
func (f *Firewall) currentState() (kernelState, error) {
	err := f.readGeneration(func(id uint32) (err error) {
		s := &f.snapshot
		if s.rules == nil || s.id != id {
			*s = snapshot{read: id, id: id}
			s.kernelState, err = f.readStateOnce()
			return err
		}
		if len(s.rules.errs) > 0 { // the next attempt may succeed
			s.rules = newRuleset(s.rules.conn, s.chains)
		}
		// The result also depends on the desired state, on iptables-legacy and on dynamic sets, which have no generation.
		clear(s.rules.sets)
		s.foreignNAT = f.readForeignNAT(s.rules, s.chains)
		return nil
	})
	if err != nil {
		f.snapshot = snapshot{}
	}
	return f.snapshot.kernelState, err
}

// readState reads one generation of the ruleset. It returns ErrForeignTable if the table with our name has a rule
// that lacks our comment.
func (f *Firewall) readState() (have kernelState, err error) {
	err = f.readConsistently(func() (err error) {
		have, err = f.readStateOnce()
		return err
	})
	return have, err
}

// readStateOnce returns the zero value after an error.
func (f *Firewall) readStateOnce() (have kernelState, _ error) {
	c, err := f.conn()
	if err != nil {
		return kernelState{}, err
	}
	tables, err := c.ListTablesOfFamily(nftables.TableFamilyINet)
	if err != nil {
		return kernelState{}, fmt.Errorf("list tables: %w", kernelError(err))
	}
	if have.chains, err = c.ListChains(); err != nil {
		return kernelState{}, fmt.Errorf("list chains: %w", kernelError(err))
	}
	have.rules = newRuleset(c, have.chains)
	have.foreignNAT = f.readForeignNAT(have.rules, have.chains)
	have.savedCopies = f.savedCopies(tables)
	have.exists = slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == f.table })
	have.killSwitch = slices.ContainsFunc(tables, func(t *nftables.Table) bool { return t.Name == killSwitchName(f.link) })
	if have.exists {
		if have.comments, err = f.ownComments(); err != nil {
			return kernelState{}, err
		}
	}
	return have, nil
}

// ownComments returns the comments of the table's rules in the order of sortComments, or ErrForeignTable.
func (f *Firewall) ownComments() ([]string, error) {
	all, err := f.comments(f.table)
	if slices.ContainsFunc(all, func(c string) bool { return !strings.HasPrefix(c, commentPrefix) }) {
		return nil, fmt.Errorf("%w: look at it with `nft list table inet %s` and delete or rename it", ErrForeignTable, f.table)
	}
	return sortComments(all), err
}
