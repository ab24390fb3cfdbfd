package overlay

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// registry is what this gateway believes of all gateways: the newest record of each,
// and what was revoked. Whatever way something comes, it is verified here. Those who
// act on it are told by the callbacks, which are called without a lock. It knows of
// no other part.
type registry struct {
	*board
	self        *self
	book        *record.Book
	revocations *trust.Revocations
	stored      [][]byte                       // records of the run before; nil once they are loaded
	saving      sync.Mutex                     // an older set of revocations must not be written last
	replaced    atomic.Pointer[succession]     // the last one; another comes again
	policy      atomic.Pointer[standingPolicy] // of the own organisation; never nil
	unruled     atomic.Bool                    // issuers were seen without one: the first is to stop nothing on its way here

	accepted func(*record.Record)               // a record of another gateway counts from now on
	news     func(r *record.Record, how string) // after that: others may not have it; may be nil
	ownAhead func(*record.Record)               // this gateway is spoken for by a record that it has not made
	gone     func(GatewayID)                    // a gateway was revoked or has expired
	revoked  func([][]byte)                     // there are new revocations; may be nil
}

// openRegistry reads what an earlier run has stored.
func openRegistry(b *board, s *self) (*registry, error) {
	g := &registry{board: b, self: s, book: record.NewBook(s.root, s.id), revocations: trust.NewRevocations(s.root)}
	revocations, err := loadList(s.store, fileRevocations)
	if err != nil {
		return nil, err
	}
	for _, raw := range revocations {
		if _, err := g.revocations.Add(raw, s.now()); err != nil {
			return nil, fmt.Errorf("%s: %w: %w", fileRevocations, err, ErrStateCorrupt)
		}
	}
	if err := g.loadPolicy(); err != nil {
		return nil, err
	}
	g.stored, err = loadList(s.store, fileRecords)
	return g, err
}

// load offers the stored records, after every part is there that hears of accepted
// ones.
func (g *registry) load() {
	for _, raw := range g.stored {
		// One that has expired since is refused, and that is all.
		_, _ = g.offer(raw, byDisk)
	}
	g.stored = nil
}

// save stores all records.
func (g *registry) save() error {
	var raws [][]byte
	for _, r := range g.book.All() {
		raws = append(raws, r.Raw)
	}
	return saveList(g.self.store, fileRecords, raws)
}

// offer gives a record that came from outside to the book and acts on what
// the book makes of it. how names the way it came, for the log.
func (g *registry) offer(raw []byte, how string) (*record.Record, error) {
	verdict, r, err := g.book.Offer(raw, g.self.now(), time.Now())
	g.heed(verdict, r, err, how)
	return r, err
}

// offerVerified does the same with a record that the book has verified.
func (g *registry) offerVerified(r *record.Record, how string) error {
	verdict, stands, err := g.book.OfferVerified(r, time.Now())
	if stands != nil && stands.ID != r.ID {
		g.replaced.Store(&succession{r.ID, stands})
	}
	g.heed(verdict, stands, err, how)
	return err
}

// heed acts on what the book made of a record.
func (g *registry) heed(verdict record.Verdict, r *record.Record, err error, how string) {
	g.count("record." + verdict.String())
	switch verdict {
	case record.Accepted:
		g.log.Debug("record accepted", "peer", r.Chain.Certificate.Gateway, "order", r.Order(), "from", how)
		g.accept(r, how)
	case record.Conflict:
		g.events.emit(Event{Kind: EventRefused, Gateway: r.Chain.Certificate.Gateway, Site: r.Chain.Certificate.Site, Text: "two records of one order"})
		g.accept(r, how)
	case record.Limited:
		g.refused(r.Chain.Certificate.Gateway, "its records come too fast; the newest waits")
	case record.OwnAhead:
		g.ownAhead(r)
	case record.Refused:
		g.log.Debug("record refused", "from", how, "err", err)
		g.refused("", "by %s: %v", how, err)
	}
}

// Ways by which many records come at once.
const (
	byDisk    = "disk"
	byEntropy = "anti-entropy"
)

func (g *registry) accept(r *record.Record, how string) {
	g.accepted(r)
	if g.news != nil && r.ID != g.self.id {
		g.news(r, how)
	}
}

// ripenInterval is how often records that came too fast are looked at again:
// one a second is what a gateway may change (docs/security.md, What one member can make others do).
const ripenInterval = time.Second

// ripenLoop takes in what the rate limit has held back, so that the newest
// record of a gateway stands even if nobody sends it again.
func (g *registry) ripenLoop(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(ripenInterval):
		}
		for _, r := range g.book.Ripe(time.Now()) {
			g.count("record.accepted")
			g.accept(r, "")
		}
	}
}

// large reports whether the mesh is one of docs/decisions/0009-large-meshes.md.
func (g *registry) large() bool { return g.book.Len()-1 > path.Large }

func sameSite(a, b trust.Chain) bool {
	return a.Certificate.Site == b.Certificate.Site && a.Delegation.Kin(b.Delegation)
}

// paceAbove is the number of gateways up to which a look at all of them costs next to nothing.
const paceAbove = 200

// paced is a pause between such looks, longer in larger meshes, so that they cost the same.
func paced(d time.Duration, gateways int) time.Duration {
	return max(d, d*time.Duration(gateways)/paceAbove)
}

func (g *registry) paced(d time.Duration) time.Duration { return paced(d, g.book.Len()) }

// sortedRecords are the records of all gateways that have not left and were not removed, by name.
func (g *registry) sortedRecords() []*record.Record {
	records := slices.DeleteFunc(g.book.All(), func(r *record.Record) bool { return r.Left || g.revocations.Revoked(r.Chain) })
	slices.SortFunc(records, byName)
	return records
}

// resolve returns the gateways that a name means. Each organisation names its own, so none can
// draw to itself what is meant for another.
func (g *registry) resolve(name string) (out []GatewayID, _ error) {
	all := g.sortedRecords()
	if i := slices.IndexFunc(all, func(r *record.Record) bool { return r.ID.String() == name }); i >= 0 {
		return []GatewayID{all[i].ID}, nil
	}
	meant := slices.DeleteFunc(all, func(r *record.Record) bool {
		return r.Chain.Certificate.Gateway != name && r.Chain.Certificate.Site != name
	})
	if slices.ContainsFunc(meant, g.kin) {
		meant = slices.DeleteFunc(meant, func(r *record.Record) bool { return !g.kin(r) })
	}
	if slices.ContainsFunc(meant, func(r *record.Record) bool { return !r.Chain.Delegation.Kin(meant[0].Chain.Delegation) }) {
		return nil, fmt.Errorf("%q is a name at several organisations, want an ID: %w", name, ErrUnknownGateway)
	}
	for _, r := range meant {
		if r.Chain.Certificate.Gateway == name {
			return []GatewayID{r.ID}, nil
		}
		out = append(out, r.ID)
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("%q: %w", name, ErrUnknownGateway)
	}
	return out, nil
}

// overlayAddr is what memberlist takes for the address of a gateway.
func (g *registry) overlayAddr(id GatewayID) (netip.Addr, bool) {
	if id == g.self.id {
		return g.self.overlay, true
	}
	r, ok := g.book.Get(id)
	if !ok || r.Left || g.revocations.Revoked(r.Chain) {
		return netip.Addr{}, false
	}
	return r.Overlay, true
}

// byID orders records by gateway ID.
func byID(a, b *record.Record) int { return bytes.Compare(a.ID[:], b.ID[:]) }

// byName orders records by site, then gateway name.
func byName(a, b *record.Record) int {
	return cmp.Or(
		cmp.Compare(a.Chain.Certificate.Site, b.Chain.Certificate.Site),
		cmp.Compare(a.Chain.Certificate.Gateway, b.Chain.Certificate.Gateway),
		byID(a, b),
	)
}

func compareIDs(a, b GatewayID) int { return bytes.Compare(a[:], b[:]) }

// draw returns up to n of list, at random. It changes the order of list.
func draw[T any](list []T, n int) []T {
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list[:min(n, len(list))]
}

// nameOf returns the name of a gateway, or a part of its ID.
func (g *registry) nameOf(id GatewayID) string {
	if r, ok := g.book.Get(id); ok {
		return r.Chain.Certificate.Gateway
	}
	return id.Short()
}

// expire forgets what is over.
func (g *registry) expire() {
	now := g.self.now()
	for _, id := range g.book.Expire(now) {
		g.gone(id)
	}
	g.revocations.Expire(now)
}

// lastPort is the port that most endpoints of the last own record have; zero
// if there is none. The others are those of a NAT.
func (g *registry) lastPort() (most uint16) {
	count := make(map[uint16]int)
	for _, raw := range g.stored {
		r, err := record.Decode(raw)
		if err != nil || r.Chain.Certificate.Identity != g.self.certificate().Identity {
			continue
		}
		for _, e := range r.Endpoints {
			count[e.Port()]++
			if count[e.Port()] > count[most] {
				most = e.Port()
			}
		}
	}
	return most
}
