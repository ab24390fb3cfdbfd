package ca

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// legacyLedger is what releases up to 0.2.0 store and replicate. It has no tombstones.
// An issuer converts to and from this format, so that it can replicate with an older issuer, and can be upgraded or downgraded.
type legacyLedger struct {
	Grants   map[string][]legacyGrant  `json:"grants"`            // by site
	Gateways map[string]*legacyGateway `json:"gateways"`          // by name
	Removed  map[string]uint64         `json:"removed,omitempty"` // the last generation of each removed name
	Carried  map[string]flag           `json:"carried,omitempty"` // the chains that a recovery has kept
}

type legacyGrant struct {
	Prefix netip.Prefix `json:"prefix"`
	Number uint64       `json:"number"`
}

type legacyGateway struct {
	Site       string                  `json:"site"`
	Identity   []byte                  `json:"identity"`
	Generation uint64                  `json:"generation"`
	Prefixes   []netip.Prefix          `json:"prefixes"`
	Relay      bool                    `json:"relay,omitempty"`
	Until      time.Time               `json:"until,omitzero"`
	Turns      map[netip.Prefix]uint32 `json:"turns,omitempty"`
	Origin     trust.IdentityKey       `json:"origin,omitzero"`
	Issuer     bool                    `json:"issuer,omitempty"`
}

// Snapshot encodes the ledger for an issuer of release 0.2.0.
func (i *Issuer) Snapshot(now time.Time) ([]byte, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	open := slices.DeleteFunc(i.ticketsLocked(), func(t TicketStatus) bool { return !i.ledger.open(i.ledger.tickets.rows[t.ID], now) })
	return json.Marshal(struct {
		legacyLedger
		Open []TicketStatus `json:"open"`
	}{i.ledger.legacy(), open})
}

// legacy converts the ledger to the format of release 0.2.0. That format has one gateway for each name, one grant number
// for each prefix of a site, and only the last generation of each removed name.
func (l *ledger) legacy() legacyLedger {
	out := legacyLedger{make(map[string][]legacyGrant), make(map[string]*legacyGateway), make(map[string]uint64), l.carried.rows}
	numbers := make(map[string]map[netip.Prefix]grant) // the lowest grant number, by site and prefix
	for name, origin := range l.holders() {
		m := l.members.rows[origin]
		g := &legacyGateway{
			Site:       m.Site,
			Identity:   m.Identity[:],
			Generation: m.From,
			Prefixes:   m.prefixes(),
			Relay:      m.Relay,
			Until:      m.Until,
			Issuer:     m.Issued == l.term,
		}
		out.Gateways[name] = g
		if origin != m.Identity {
			g.Origin = trust.IdentityKey(origin)
		}
		if numbers[m.Site] == nil {
			numbers[m.Site] = make(map[netip.Prefix]grant)
		}
		for p, stored := range m.Grants {
			if stored.Turn > 0 {
				g.Turns = cloned(g.Turns)
				g.Turns[p] = stored.Turn
			}
			if !stored.withdrawn() && stored.Number != 0 {
				numbers[m.Site][p] = numbers[m.Site][p].join(grant{Number: stored.Number}) // keeps the lower number
			}
		}
	}
	for site, grants := range numbers {
		sortedPrefixes := (&member{Grants: grants}).prefixes()
		for _, p := range sortedPrefixes {
			out.Grants[site] = append(out.Grants[site], legacyGrant{p, grants[p].Number})
		}
	}
	for name, r := range l.removedNames.rows {
		out.Removed[name] = r.Generation
	}
	for _, m := range l.members.rows {
		if m.removed() && m.Generation > 0 {
			out.Removed[m.Gateway] = max(out.Removed[m.Gateway], m.Generation)
		}
	}
	return out
}

// check refuses a ledger whose gateways cannot be converted to valid rows.
func (old legacyLedger) check() error {
	for name, g := range old.Gateways {
		if g == nil || len(g.Identity) != len(key{}) || key(g.Identity) == (key{}) {
			return fmt.Errorf("gateway %.64q has no identity", name)
		}
		if err := (rows{Members: map[key]*member{key(g.Identity): old.member(name)}}).check(); err != nil {
			return err
		}
	}
	return nil
}

// member converts the gateway with a name to a row, with its withdrawn and its granted prefixes.
func (old legacyLedger) member(name string) *member {
	g := old.Gateways[name]
	m := &member{
		certFields: certFields{From: g.Generation, Gateway: name, Site: g.Site, Identity: key(g.Identity), Relay: g.Relay},
		Generation: g.Generation,
		Until:      g.Until.UTC(),
		Grants:     make(map[netip.Prefix]grant),
	}
	for p, turn := range g.Turns {
		if converted := (grant{Turn: turn}); converted.withdrawn() {
			m.Grants[p] = converted
		}
	}
	for _, p := range cidr.Sorted(g.Prefixes) {
		converted := grant{Turn: g.Turns[p]}
		at := slices.IndexFunc(old.Grants[g.Site], func(n legacyGrant) bool { return n.Prefix == p })
		if at >= 0 && !converted.withdrawn() {
			converted.Number = old.Grants[g.Site][at].Number
		}
		m.Grants[p] = converted
	}
	return m
}

// mergeLegacy merges a ledger in the format of release 0.2.0, which must have passed legacyLedger.check.
// Each gateway becomes a member row. A removal has no identity in that format, and so cannot become a tombstone.
// It goes to the table removedNames instead, unless a tombstone already covers it.
func (l *ledger) mergeLegacy(old legacyLedger) {
	l.carried.mergeAll(old.Carried)
	known := make(map[string]uint64) // by name, the highest generation whose removal a tombstone already records
	for _, m := range l.members.rows {
		if m.removed() {
			known[m.Gateway] = max(known[m.Gateway], m.Generation)
		}
	}
	for name, generation := range old.Removed {
		if generation > known[name] {
			l.removedNames.merge(name, removedName{Generation: generation})
		}
	}
	for name, g := range old.Gateways {
		m := old.member(name)
		origin := cmp.Or(key(g.Origin), key(g.Identity))
		if g.Issuer {
			m.Issued = l.term
		}
		stored := l.members.rows[origin]
		removed := g.Generation <= l.removedNames.rows[name].Generation
		senderMissedRemoval := removed && g.Generation > old.Removed[name]
		if stored == nil && senderMissedRemoval {
			continue // Another issuer of release 0.2.0 has removed the gateway, which must not become a member again.
		}
		if stored.ended() {
			m.Grants = nil // A tombstone keeps no grants.
		}
		l.members.merge(origin, m)
	}
}
