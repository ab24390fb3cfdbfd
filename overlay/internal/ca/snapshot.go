package ca

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/state"
	"github.com/planetmesh/planetmesh/overlay/internal/telemetry"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// snapshot is the part of a ledger that issuers replicate. Merging is commutative and idempotent, so all ledgers
// of an organisation converge.
type snapshot struct {
	Gateways map[string]*ledgerGateway `json:"gateways"`
	Grants   map[string][]ledgerGrant  `json:"grants"`
	Removed  map[string]uint64         `json:"removed"`
	Carried  map[string]bool           `json:"carried"`
	Open     []TicketStatus            `json:"open"`
}

// Snapshot encodes the ledger for Merge at another issuer.
func (i *Issuer) Snapshot(now time.Time) ([]byte, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	open := slices.DeleteFunc(i.ticketsLocked(), func(t TicketStatus) bool { return !t.Used.IsZero() || now.After(t.Expiry) })
	return json.Marshal(snapshot{i.ledger.Gateways, i.ledger.Grants, i.ledger.Removed, i.ledger.Carried, open})
}

// Merge adds the Snapshot of another issuer to the ledger. It returns an event for each gateway name that thereby
// goes to another machine.
func (i *Issuer) Merge(from trust.GatewayID, raw []byte) (conflicts []telemetry.Event, err error) {
	var s snapshot
	if err := json.Unmarshal(raw, &s); err != nil {
		return nil, err
	}
	mesh := i.cfg.Root.ID()
	for name, g := range s.Gateways {
		if g == nil || len(g.Identity) != len(trust.IdentityKey{}) {
			return nil, fmt.Errorf("gateway %.64q has no identity", name)
		}
		g.Issuer = g.Issuer || trust.IDOf(mesh, trust.IdentityKey(g.Identity)) == from
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	err = i.ledger.update(i.cfg.Store, func(l *ledger) {
		l.Promised[from.String()] = s.Open
		maps.Copy(l.Carried, s.Carried)
		for site, grants := range s.Grants {
			for _, g := range grants {
				l.learnGrant(site, g)
			}
		}
		for name, generation := range s.Removed {
			l.Removed[name] = max(l.Removed[name], generation)
		}
		for name, theirs := range s.Gateways {
			switch ours, identity := l.Gateways[name], trust.IdentityKey(theirs.Identity); {
			case i.IsRevoked(identity):
			case ours.is(identity):
				l.Gateways[name] = ours.merged(theirs)
			case theirs.Generation <= l.Removed[name]:
			case ours == nil:
				l.Gateways[name] = theirs
			case cmp.Or(cmp.Compare(theirs.Generation, ours.Generation), bytes.Compare(ours.Identity, theirs.Identity)) > 0: // the order of records
				if l.Gateways[name] = theirs; ours.joinedAs(theirs.Origin) { // it has rotated its keys
					theirs.Issuer = theirs.Issuer || ours.Issuer
					continue
				}
				conflicts = append(conflicts, telemetry.Event{Kind: telemetry.Conflict, Gateway: name, Site: theirs.Site,
					Text: "another issuer gave the name to " + trust.IDOf(mesh, identity).Short() + ", which keeps it"})
			}
		}
	})
	return conflicts, err
}

// merged combines two entries of one identity.
func (g *ledgerGateway) merged(other *ledgerGateway) *ledgerGateway {
	out := *g
	out.Issuer = g.Issuer || other.Issuer
	out.Generation, out.Until, out.Toggles = max(g.Generation, other.Generation), state.Latest(g.Until, other.Until), cloned(g.Toggles)
	for p, n := range other.Toggles {
		out.Toggles[p] = max(out.Toggles[p], n)
	}
	out.Prefixes = cidr.Normalize(out.grantsWith(other.Prefixes))
	return &out
}
