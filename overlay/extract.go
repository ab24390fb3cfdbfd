package overlay

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// extract is what an issuer tells its fellows of its ledger. In whatever order and however often
// extracts are merged, all ledgers end the same.
type extract struct {
	Gateways map[string]*ledgerGateway `json:"gateways"`
	Grants   map[string][]ledgerGrant  `json:"grants"`
	Removed  map[string]uint64         `json:"removed"`
	Carried  map[string]bool           `json:"carried"`
	Open     []TicketStatus            `json:"open"`
}

func (i *issuer) extract(now time.Time) ([]byte, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	open := slices.DeleteFunc(i.ticketsLocked(), func(t TicketStatus) bool { return !t.Used.IsZero() || now.After(t.Expiry) })
	return json.Marshal(extract{i.ledger.Gateways, i.ledger.Grants, i.ledger.Removed, i.ledger.Carried, open})
}

// merge takes in the extract of a fellow, and tells of names that have gone to other machines.
func (i *issuer) merge(from GatewayID, raw []byte) (verdicts []Event, err error) {
	var x extract
	if err := json.Unmarshal(raw, &x); err != nil {
		return nil, err
	}
	for name, g := range x.Gateways {
		if g == nil || len(g.Identity) != len(trust.IdentityKey{}) {
			return nil, fmt.Errorf("gateway %.64q has no identity", name)
		}
		g.Issuer = g.Issuer || trust.IDOf(i.root.ID(), trust.IdentityKey(g.Identity)) == from
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	err = i.changeLocked(func(l *ledger) {
		l.Promised[from.String()] = x.Open
		maps.Copy(l.Carried, x.Carried)
		for site, grants := range x.Grants {
			for _, g := range grants {
				l.number(site, g)
			}
		}
		for name, generation := range x.Removed {
			l.Removed[name] = max(l.Removed[name], generation)
		}
		for name, theirs := range x.Gateways {
			switch ours, identity := l.Gateways[name], trust.IdentityKey(theirs.Identity); {
			case i.isRevoked(identity):
			case ours.is(identity):
				l.Gateways[name] = ours.joined(theirs)
			case theirs.Generation <= l.Removed[name]:
			case ours == nil:
				l.Gateways[name] = theirs
			case cmp.Or(cmp.Compare(theirs.Generation, ours.Generation), bytes.Compare(ours.Identity, theirs.Identity)) > 0: // as records supersede
				if l.Gateways[name] = theirs; ours.began(theirs.Origin) { // it has new keys
					theirs.Issuer = theirs.Issuer || ours.Issuer
					continue
				}
				verdicts = append(verdicts, Event{Kind: EventConflict, Gateway: name, Site: theirs.Site,
					Text: "another issuer gave the name to " + trust.IDOf(i.root.ID(), identity).Short() + ", which keeps it"})
			}
		}
	})
	return verdicts, err
}

// joined is what two entries of one identity say together.
func (g *ledgerGateway) joined(other *ledgerGateway) *ledgerGateway {
	out := *g
	out.Issuer = g.Issuer || other.Issuer
	out.Generation, out.Until, out.Turns = max(g.Generation, other.Generation), latest(g.Until, other.Until), cloned(g.Turns)
	for p, n := range other.Turns {
		out.Turns[p] = max(out.Turns[p], n)
	}
	out.Prefixes = normal(out.with(other.Prefixes))
	return &out
}

// number takes in the number of a grant; the lowest stays.
func (l *ledger) number(site string, g ledgerGrant) {
	grants := slices.Clone(l.Grants[site])
	if i := slices.IndexFunc(grants, func(had ledgerGrant) bool { return had.Prefix == g.Prefix }); i >= 0 {
		grants[i].Number = min(grants[i].Number, g.Number)
	} else {
		grants = append(grants, g)
	}
	l.Grants[site] = grants
}

func (l *ledger) learn(c *trust.Certificate) {
	for _, g := range c.Grants {
		l.number(c.Site, ledgerGrant(g))
	}
}

func (l *ledger) promised() []TicketStatus {
	return slices.Concat(slices.Collect(maps.Values(l.Promised))...)
}

// thrownOut are the members of the ledger that were revoked, each with the latest end of its certificates.
func (i *issuer) thrownOut() (out []Member) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for name, g := range i.ledger.Gateways {
		m := Member{Gateway: name, NotAfter: g.Until}
		if copy(m.identity[:], g.Identity); i.isRevoked(m.identity) || i.isRevoked(g.Origin) {
			out = append(out, m)
		}
	}
	return out
}
