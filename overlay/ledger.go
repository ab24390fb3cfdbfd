package overlay

import (
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// ledger is what an issuing key must never forget: which numbers it gave away
// and which identity redeemed which ticket. It is on disk before anything that
// depends on it leaves the machine.
type ledger struct {
	Epoch     string                    `json:"epoch"`     // 16 random bytes in hex; tickets of another one are void
	NextGrant uint64                    `json:"nextGrant"` // the next grant number
	Grants    map[string][]ledgerGrant  `json:"grants"`    // by site
	Gateways  map[string]*ledgerGateway `json:"gateways"`  // by gateway name
	Tickets   map[string]*ledgerTicket  `json:"tickets"`   // by ticket ID in hex

	// Removed is the last generation of each name whose gateway was removed. Who gets the name
	// next needs a higher one, or a record of the old one could put it out.
	Removed map[string]uint64 `json:"removed,omitempty"`
	// Promised are the open tickets of fellow issuers, by their gateway IDs. Only its maker redeems one.
	Promised map[string][]TicketStatus `json:"promised,omitempty"`
	// Carried are the chains of a replaced authority that are renewed, by their keys in hex.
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
	Until      time.Time      `json:"until,omitzero"` // the latest end of a certificate
	// Turns count how often a prefix was given up, which makes them odd, or granted again. Of two
	// issuers the one with more is right.
	Turns  map[netip.Prefix]uint32 `json:"turns,omitempty"`
	Origin trust.IdentityKey       `json:"origin,omitzero"` // as in certificates
	// Issuer says that it has shown an issuing key, whatever it says of itself now.
	Issuer bool `json:"issuer,omitempty"`
}

func entryOf(c *trust.Certificate) *ledgerGateway {
	return &ledgerGateway{
		Site: c.Site, Identity: c.Identity[:], Generation: c.Generation, Prefixes: grantsOf(c),
		Relay: c.Permissions&trust.MayRelay != 0, Until: c.NotAfter, Origin: c.Origin,
	}
}

func (g *ledgerGateway) is(identity trust.IdentityKey) bool {
	return g != nil && slices.Equal(g.Identity, identity[:])
}

// began reports whether the gateway has joined with an identity, whichever it has now.
func (g *ledgerGateway) began(origin trust.IdentityKey) bool {
	return g != nil && origin != trust.IdentityKey{} && (g.Origin == origin || g.is(origin))
}

// with returns prefixes and those of the entry, less what was given up.
func (g *ledgerGateway) with(prefixes []netip.Prefix) []netip.Prefix {
	kept := func(list []netip.Prefix) []netip.Prefix {
		return slices.DeleteFunc(slices.Clone(list), func(p netip.Prefix) bool { return g.Turns[p]%2 == 1 })
	}
	if prefixes = kept(prefixes); len(without(kept(g.Prefixes), prefixes)) > 0 {
		return normal(slices.Concat(prefixes, kept(g.Prefixes)))
	}
	return prefixes
}

// turn notes that prefixes are given up, or granted.
func (g *ledgerGateway) turn(prefixes []netip.Prefix, givenUp bool) {
	g.Turns = cloned(g.Turns)
	for _, p := range prefixes {
		if (g.Turns[p]%2 == 1) != givenUp {
			g.Turns[p]++
		}
	}
}

type ledgerTicket struct {
	Gateway     string         `json:"gateway"`
	Site        string         `json:"site"`
	Prefixes    []netip.Prefix `json:"prefixes"`
	Relay       bool           `json:"relay,omitempty"`
	Key         []byte         `json:"key"` // the ticket's public key
	Expiry      time.Time      `json:"expiry"`
	Bound       []byte         `json:"bound,omitempty"`    // the only identity it is for
	Identity    []byte         `json:"identity,omitempty"` // who redeemed it
	Redeemed    time.Time      `json:"redeemed,omitzero"`
	Certificate []byte         `json:"certificate,omitempty"` // what the redeemer was given
	SitePrefix  string         `json:"sitePrefix,omitempty"`  // of an organisation, whose name is Site
}

const ledgerFile = "issuer.ledger"

// loadLedger reads the ledger. A missing or damaged one becomes a new one with
// an epoch of its own, which voids all tickets of the old. A damaged one is kept
// under another name as far as it can be read.
func loadLedger(store Store) (*ledger, error) {
	b, err := store.Load(ledgerFile)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case errors.Is(err, ErrStateCorrupt):
	case err != nil:
		return nil, err
	default:
		l := new(ledger)
		if err := json.Unmarshal(b, l); err == nil && len(l.Epoch) == 32 {
			return l, nil
		}
		if err := store.Save(ledgerFile+".damaged", b); err != nil {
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

func (l *ledger) save(store Store) error {
	b, err := json.MarshalIndent(l, "", "  ")
	if err != nil {
		return err
	}
	return store.Save(ledgerFile, b)
}

// grantNumbers returns the number of each prefix for site, giving new ones to
// those that have none. Numbers are never reused.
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

// overlap returns the first prefix that another site holds and that one of
// prefixes overlaps with: what a certified gateway has or a live ticket promises.
func (l *ledger) overlap(site string, prefixes []netip.Prefix, now time.Time) *OverlapError {
	check := func(otherSite string, others []netip.Prefix) *OverlapError {
		if otherSite == site {
			return nil
		}
		return overlapOf(otherSite, others, prefixes)
	}
	for _, g := range l.Gateways {
		if e := check(g.Site, g.Prefixes); e != nil {
			return e
		}
	}
	for _, t := range l.promised() {
		if e := check(t.Site, t.Prefixes); e != nil && now.Before(t.Expiry) {
			return e
		}
	}
	for _, t := range l.Tickets {
		if t.Identity == nil && now.Before(t.Expiry) {
			if e := check(t.Site, t.Prefixes); e != nil {
				return e
			}
		}
	}
	return nil
}

// overlapOf returns the first pair that overlaps, or nil.
func overlapOf(site string, held, asked []netip.Prefix) *OverlapError {
	for _, h := range held {
		for _, a := range asked {
			if h.Overlaps(a) {
				return &OverlapError{Prefix: a, Other: h, Site: site}
			}
		}
	}
	return nil
}

// freeName returns a gateway name for site that is not in use: gw-SITE, then
// gw-SITE-2 and so on.
func (l *ledger) freeName(site string, taken func(string) bool) string {
	name := "gw-" + site
	for n := 2; ; n++ {
		if !l.named(name) && !taken(name) {
			return name
		}
		name = fmt.Sprintf("gw-%s-%d", site, n)
	}
}

func (l *ledger) named(name string) bool {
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

// prune forgets unredeemed tickets a week after they expired: by then nobody
// asks why any more.
func (l *ledger) prune(now time.Time) {
	for id, t := range l.Tickets {
		if t.Identity == nil && now.After(t.Expiry.Add(7*24*time.Hour)) {
			delete(l.Tickets, id)
		}
	}
}
