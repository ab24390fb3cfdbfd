package ca

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/state"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

const fileLedger = "issuer.ledger"

// ledger is the database of an issuer: the names and grant numbers that it assigned, and which identity redeemed
// which ticket. It is on disk before anything that depends on it leaves the machine.
type ledger struct {
	Epoch     string                    `json:"epoch"`     // 16 random bytes in hex; tickets of another epoch are invalid
	NextGrant uint64                    `json:"nextGrant"` // the next grant number
	Grants    map[string][]ledgerGrant  `json:"grants"`    // by site
	Gateways  map[string]*ledgerGateway `json:"gateways"`  // by gateway name
	Tickets   map[string]*ledgerTicket  `json:"tickets"`   // by ticket ID in hex

	// Removed is the last generation of each name whose gateway was revoked. The next gateway of that name needs
	// a higher one, or a record of the old one could supersede it.
	Removed map[string]uint64 `json:"removed,omitempty"`
	// Promised are the open tickets of other issuers, by their gateway IDs. Only its own issuer redeems a ticket.
	Promised map[string][]TicketStatus `json:"promised,omitempty"`
	// Carried are the chains of a replaced root CA that may be renewed, by chainKey.
	Carried map[string]bool `json:"carried,omitempty"`
}

type ledgerGrant struct {
	Prefix netip.Prefix `json:"prefix"`
	Number uint64       `json:"number"`
}

type ledgerGateway struct {
	Site       string         `json:"site"`
	Identity   []byte         `json:"identity"`
	Generation uint64         `json:"generation"`
	Prefixes   []netip.Prefix `json:"prefixes"`
	Relay      bool           `json:"relay,omitempty"`
	Until      time.Time      `json:"until,omitzero"` // the latest expiry of its certificates
	// Toggles count how often a prefix was withdrawn (odd) or granted again (even). In a merge the higher count wins.
	Toggles map[netip.Prefix]uint32 `json:"turns,omitempty"`
	Origin  trust.IdentityKey       `json:"origin,omitzero"` // as in certificates
	// Issuer says that the gateway has shown an issuing key, whatever its record says now.
	Issuer bool `json:"issuer,omitempty"`
}

type ledgerTicket struct {
	Gateway     string         `json:"gateway"`
	Site        string         `json:"site"`
	Prefixes    []netip.Prefix `json:"prefixes"`
	Relay       bool           `json:"relay,omitempty"`
	Key         []byte         `json:"key"` // the ticket's public key
	Expiry      time.Time      `json:"expiry"`
	Bound       []byte         `json:"bound,omitempty"`    // the only identity that may redeem it
	Identity    []byte         `json:"identity,omitempty"` // the identity that redeemed it
	Redeemed    time.Time      `json:"redeemed,omitzero"`
	Certificate []byte         `json:"certificate,omitempty"` // what that identity was given
	SitePrefix  string         `json:"sitePrefix,omitempty"`  // of an organisation, whose name is Site
}

// loadLedger reads the ledger. It replaces a missing or damaged one by an empty one with a new epoch, which
// invalidates all tickets. What can be read of a damaged one is kept under another name.
func loadLedger(store state.Store) (*ledger, error) {
	b, err := store.Load(fileLedger)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case errors.Is(err, state.ErrCorrupt):
	case err != nil:
		return nil, err
	default:
		l := new(ledger)
		if err := json.Unmarshal(b, l); err == nil && len(l.Epoch) == 32 {
			return l, nil
		}
		if err := store.Save(fileLedger+".damaged", b); err != nil {
			return nil, err
		}
	}
	l := newLedger()
	return l, l.save(store)
}

func newLedger() *ledger {
	var epoch [16]byte
	_, _ = rand.Read(epoch[:]) // never fails (crypto/rand)
	return &ledger{
		Epoch:     hex.EncodeToString(epoch[:]),
		NextGrant: 1,
		Grants:    make(map[string][]ledgerGrant),
		Gateways:  make(map[string]*ledgerGateway),
		Tickets:   make(map[string]*ledgerTicket),
	}
}

func (l *ledger) save(store state.Store) error {
	b, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return err
	}
	return store.Save(fileLedger, b)
}

// update adds or deletes map entries in a copy of the ledger, and keeps the copy only if it reaches the disk.
func (l *ledger) update(store state.Store, change func(*ledger)) error {
	next := *l
	next.Gateways, next.Tickets, next.Removed = cloned(next.Gateways), cloned(next.Tickets), cloned(next.Removed)
	next.Grants, next.Promised, next.Carried = cloned(next.Grants), cloned(next.Promised), cloned(next.Carried)
	change(&next)
	if err := next.save(store); err != nil {
		return err
	}
	*l = next
	return nil
}

// cloned is maps.Clone, but never returns nil.
func cloned[K comparable, V any](m map[K]V) map[K]V { return maps.Collect(maps.All(m)) }

func chainKey(chain trust.Chain) string { return fmt.Sprintf("%x", chain.Key()) }

// carryOver fills a new ledger with the members that a recovery keeps.
func (l *ledger) carryOver(own *trust.Delegation, kept []*record.Record) {
	l.Carried = make(map[string]bool)
	for _, r := range kept {
		l.Carried[chainKey(r.Chain)] = true
		if c := r.Chain.Certificate; r.Chain.Delegation.Kin(own) {
			l.Gateways[c.Gateway] = entryOf(c)
			l.learnGrants(c)
		}
	}
}

// grantNumbers returns the number of each prefix of a site, and allocates missing ones. No number is used twice.
func (l *ledger) grantNumbers(site string, prefixes []netip.Prefix) []ledgerGrant {
	var out []ledgerGrant
	for _, p := range prefixes {
		i := slices.IndexFunc(l.Grants[site], func(g ledgerGrant) bool { return g.Prefix == p })
		if i < 0 {
			i = len(l.Grants[site])
			l.Grants[site] = append(l.Grants[site], ledgerGrant{Prefix: p, Number: l.NextGrant})
			l.NextGrant++
		}
		out = append(out, l.Grants[site][i])
	}
	return out
}

// learnGrant records the number of a grant. Of two numbers for one prefix the lower stays.
func (l *ledger) learnGrant(site string, g ledgerGrant) {
	grants := slices.Clone(l.Grants[site])
	if i := slices.IndexFunc(grants, func(had ledgerGrant) bool { return had.Prefix == g.Prefix }); i >= 0 {
		grants[i].Number = min(grants[i].Number, g.Number)
	} else {
		grants = append(grants, g)
	}
	l.Grants[site] = grants
}

func (l *ledger) learnGrants(c *trust.Certificate) {
	for _, g := range c.Grants {
		l.learnGrant(c.Site, ledgerGrant(g))
	}
}

func (l *ledger) promised() []TicketStatus {
	return slices.Concat(slices.Collect(maps.Values(l.Promised))...)
}

func (l *ledger) hasName(name string) bool {
	if _, ok := l.Gateways[name]; ok {
		return true
	}
	for _, t := range l.Tickets {
		if t.Gateway == name {
			return true
		}
	}
	return slices.ContainsFunc(l.promised(), func(t TicketStatus) bool { return t.Gateway == name })
}

// prune deletes unused tickets a week after their expiry. Until then a join learns that its ticket has expired.
func (l *ledger) prune(now time.Time) {
	for id, t := range l.Tickets {
		if t.Identity == nil && now.After(t.Expiry.Add(7*24*time.Hour)) {
			delete(l.Tickets, id)
		}
	}
}

func entryOf(c *trust.Certificate) *ledgerGateway {
	return &ledgerGateway{
		Site: c.Site, Identity: c.Identity[:], Generation: c.Generation, Prefixes: c.Prefixes(),
		Relay: c.Permissions&trust.MayRelay != 0, Until: c.NotAfter, Origin: c.Origin,
	}
}

func (g *ledgerGateway) is(identity trust.IdentityKey) bool {
	return g != nil && slices.Equal(g.Identity, identity[:])
}

// joinedAs reports whether the gateway joined with an identity, whichever it has now.
func (g *ledgerGateway) joinedAs(origin trust.IdentityKey) bool {
	return g != nil && origin != trust.IdentityKey{} && (g.Origin == origin || g.is(origin))
}

// grantsWith returns the union of prefixes and those of the entry, without the withdrawn ones.
func (g *ledgerGateway) grantsWith(prefixes []netip.Prefix) []netip.Prefix {
	kept := func(list []netip.Prefix) []netip.Prefix {
		return slices.DeleteFunc(slices.Clone(list), func(p netip.Prefix) bool { return g.Toggles[p]%2 == 1 })
	}
	if prefixes = kept(prefixes); len(cidr.Without(kept(g.Prefixes), prefixes)) > 0 {
		return cidr.Normalize(slices.Concat(prefixes, kept(g.Prefixes)))
	}
	return prefixes
}

// setWithdrawn records that prefixes are withdrawn, or granted again.
func (g *ledgerGateway) setWithdrawn(prefixes []netip.Prefix, withdrawn bool) {
	g.Toggles = cloned(g.Toggles)
	for _, p := range prefixes {
		if (g.Toggles[p]%2 == 1) != withdrawn {
			g.Toggles[p]++
		}
	}
}
