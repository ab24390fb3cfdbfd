// Package peers holds what this gateway knows about the other members. Registry has their verified records. Table has the
// state of each peer in this run: whether the peer answers probes, on which path, with which key.
// Package meshdb joins a Registry to the revocations and the ACL, and has the lock order.
//
// A book is a record.Book, which keeps the newest valid record of each member.
package peers

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// ErrUnknownGateway is overlay.ErrUnknownGateway.
var ErrUnknownGateway = errors.New("unknown gateway")

// Source says how a record arrived.
type Source string

// The sources of records.
const (
	FromDisk            Source = "disk"
	FromAntiEntropy     Source = "anti-entropy"
	FromGossip          Source = "gossip"
	FromIntroduction    Source = "introduction"
	FromAcknowledgement Source = "acknowledgement"
	FromLookup          Source = "lookup"
	FromRateLimit       Source = "rate limit" // the record came too soon after the previous record, and had to wait
)

// RegistryListener receives the changes of a Registry, which holds no lock during a call.
type RegistryListener interface {
	// RecordAccepted reports the new current record of another gateway.
	RecordAccepted(*record.Record, Source)
	// LeafAccepted reports the new current record of another leaf in the directory.
	LeafAccepted(*record.Record)
	// OwnRecordSeen reports a valid record of this gateway that is newer than any that this run signed.
	OwnRecordSeen(*record.Record)
	// EarlierRecordSeen reports a valid record of this gateway that a peer has returned; see OfferEarlierRecord.
	EarlierRecordSeen(*record.Record)
	// GatewayRemoved reports a gateway whose certificate was revoked or has expired.
	GatewayRemoved(trust.GatewayID)
}

// Revocations is the part of trustdb.Revocations that a Registry needs.
type Revocations interface {
	record.Revocations
	KeyRevoked(*trust.Delegation) bool
	Lost() bool
	ReadStored() (record.Revocations, error)
	ResendArchived(*record.Record)
	Expire(now time.Time)
	Flush() error
}

// Pins is the part of trustdb.Pins that follows the keys of issuers through their records.
type Pins interface{ Follow(*record.Record) }

// RegistryConfig has the dependencies of a Registry.
type RegistryConfig struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Revocations Revocations
	Pins        Pins
	Listener    RegistryListener
	Memo        *record.Memo // nil outside simulations
}

// Registry holds the newest record of every gateway, this one included. It verifies everything that it is offered,
// whatever the source. Safe for concurrent use.
type Registry struct {
	self        *state.Identity
	report      *telemetry.Reporter
	revocations Revocations
	pins        Pins
	listener    RegistryListener

	book            *record.Book                // the records of gateways, and of the leaves that have a session here
	directory       *record.Book                // the records of leaves; see leaves.go
	stored          [][]byte                    // the records of the last run, until Restore
	expiredWhileOff bool                        // see ExpiredWhileOff
	replaced        atomic.Pointer[replacement] // only the latest, because another replaced gateway introduces itself again
	rollbacks       rollbacks
	history         history
	deferred        loop.Trigger                                       // fired when the rate limit has deferred a record
	saved           atomic.Pointer[map[trust.GatewayID]*record.Record] // the records of the last Save

	expiredMu    sync.Mutex       // guards expired
	expired      []*record.Record // see Expired
	expiredSaved atomic.Int64     // the number of expired records in the last Save
}

// replacement describes a gateway that introduced itself after another machine had taken its name.
type replacement struct {
	old trust.GatewayID // the replaced gateway
	by  *record.Record  // the machine that has the name
}

// OpenRegistry returns a Registry with what the last run stored. The stored records take effect only with Restore.
func OpenRegistry(cfg RegistryConfig) (*Registry, error) {
	self := cfg.Self
	g := &Registry{self: self, report: cfg.Report, revocations: cfg.Revocations, pins: cfg.Pins, listener: cfg.Listener}
	g.deferred = loop.NewTrigger()
	g.book = record.NewBook(self.Root, self.ID)
	g.directory = record.NewDirectory(self.Root, self.ID)
	for _, book := range []*record.Book{g.book, g.directory} {
		book.Share(cfg.Memo)
		book.SetRevocations(cfg.Revocations)
	}
	g.rollbacks.last = make(map[trust.GatewayID]*record.Record)
	g.rollbacks.pending = make(map[trust.GatewayID]*record.Record)
	g.loadHistory()
	var err error
	g.stored, err = state.LoadList(self.Store, state.FileRecords)
	if err := self.Tolerate(state.FileRecords, err); err != nil {
		return nil, err
	}
	return g, g.loadExpired()
}

// Stored returns the records of the last run, unverified, until Restore is called.
func (g *Registry) Stored() [][]byte { return g.stored }

// Restore offers the records of the last run. Call it once the listener is ready.
func (g *Registry) Restore() {
	for _, raw := range g.stored {
		_, _ = g.Offer(raw, FromDisk) // Offer counts an invalid record.
	}
	g.stored = nil
}

// LastOwn returns this gateway's record of the last run. It returns nil without such a record, and after Restore.
func (g *Registry) LastOwn() *record.Record {
	for _, raw := range g.stored {
		r, err := record.Decode(raw)
		if err != nil || r.Chain.Certificate.Identity != g.self.Certificate().Identity {
			continue
		}
		// The certificate may have expired since the last run, so the record is verified at the start of the validity.
		if r, err = record.Verify(g.self.Root, raw, r.Chain.Certificate.NotBefore); err == nil {
			return r
		}
	}
	return nil
}

// LastPort returns the most frequent port among the endpoints in this gateway's record of the last run. The other ports
// belong to a NAT. LastPort returns zero without such a record, and after Restore.
func (g *Registry) LastPort() (most uint16) {
	count := make(map[uint16]int)
	for _, raw := range g.stored {
		r, err := record.Decode(raw)
		if err != nil || r.Chain.Certificate.Identity != g.self.Certificate().Identity {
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

// Save stores all records except those of other leaves, the history, and the revocations if their last write failed.
func (g *Registry) Save() error {
	var raws [][]byte
	saved := make(map[trust.GatewayID]*record.Record)
	expired := g.Expired()
	for _, r := range append(g.book.All(), expired...) {
		if !r.Leaf() || r.ID == g.self.ID {
			raws = append(raws, r.Raw)
			saved[r.ID] = r
		}
	}
	g.saved.Store(&saved)
	g.expiredSaved.Store(int64(len(expired))) // Both fields may be set before the write, because the caller repeats a failed write.
	return errors.Join(g.revocations.Flush(), state.SaveList(g.self.Store, state.FileRecords, raws), g.saveHistory())
}

// ChangesMembership reports whether an accepted record must survive a crash, and so needs a Save. That is so if, since
// the last Save, a permanent member has joined, has left, or has got another certificate or other prefixes.
func (g *Registry) ChangesMembership(r *record.Record) bool {
	certificate := r.Chain.Certificate
	if certificate.Ephemeral {
		return false
	}
	saved := g.savedRecord(r.ID)
	newCertificate := saved == nil || saved.Chain.Certificate.Generation != certificate.Generation
	return newCertificate || r.Left || g.history.isUnsaved()
}

// savedRecord returns the record of a gateway in the last Save, or nil.
func (g *Registry) savedRecord(id trust.GatewayID) *record.Record {
	if saved := g.saved.Load(); saved != nil {
		return (*saved)[id]
	}
	return nil
}

// Offer verifies a received record, keeps it if it is the newest of its gateway, and notifies the listener.
func (g *Registry) Offer(raw []byte, from Source) (*record.Record, error) {
	verdict, r, err := g.book.Offer(raw, g.self.Now(), time.Now())
	if errors.Is(err, record.ErrLeaf) {
		verdict, r, err = g.directory.Offer(raw, g.self.Now(), time.Now())
	}
	g.handleVerdict(verdict, r, err, from)
	return r, err
}

// Verify checks a record in full, even if a newer one is known, and changes nothing.
func (g *Registry) Verify(raw []byte) (*record.Record, error) {
	return g.book.Verify(raw, g.self.Now())
}

// OfferVerified is Offer for a result of Verify that the record's own gateway has sent. That gateway is therefore
// running. If its organisation has too many gateways, the record takes the place of a gateway that is not running.
func (g *Registry) OfferVerified(r *record.Record, from Source) error {
	if r.Leaf() {
		verdict, current, err := g.directory.OfferVerified(r, time.Now())
		g.handleVerdict(verdict, current, err, from)
		return err
	}
	evicted, madeRoom := g.book.MakeRoom(r)
	verdict, current, err := g.book.OfferVerified(r, time.Now())
	if madeRoom {
		g.report.Count("record.evicted")
		g.listener.GatewayRemoved(evicted)
	}
	if current != nil && current.ID != r.ID { // Another machine has taken the name of the sender.
		g.replaced.Store(&replacement{r.ID, current})
	}
	g.handleVerdict(verdict, current, err, from)
	return err
}

// ReplacedBy returns the record of the machine that took the name of a gateway. ReplacedBy knows only the replaced
// gateway that OfferVerified saw last.
func (g *Registry) ReplacedBy(id trust.GatewayID) (*record.Record, bool) {
	if r := g.replaced.Load(); r != nil && r.old == id {
		return r.by, true
	}
	return nil, false
}

// PutOwn verifies a record that this gateway signed, and makes it this gateway's current record.
func (g *Registry) PutOwn(raw []byte) (*record.Record, error) {
	put := g.book.PutOwn
	if g.self.Expired() {
		put = g.book.PutOwnExpired
	}
	r, err := put(raw, g.self.Now())
	if err == nil {
		g.pins.Follow(r)
	}
	return r, err
}

// handleVerdict counts the verdict of a book on an offered record, and acts on the verdict.
func (g *Registry) handleVerdict(verdict record.Verdict, r *record.Record, err error, from Source) {
	g.report.Count("record." + verdict.String())
	switch verdict {
	case record.Accepted:
		g.report.Log.Debug("record accepted", "peer", r.Chain.Certificate.Gateway, "order", r.Order(), "from", string(from))
		g.accept(r, from)
	case record.Conflict: // The gateway has signed two records with one sequence number, and r is the record that the book keeps.
		c := r.Chain.Certificate
		g.report.Emit(meshtypes.Event{
			Kind: meshtypes.EventRefused, Gateway: c.Gateway, Site: c.Site, Text: "two records with one sequence number",
		})
		g.accept(r, from)
	case record.Limited:
		g.deferred.Fire()
		g.report.Refuse(r.Chain.Certificate.Gateway, "its records come too fast; the newest waits")
	case record.OwnAhead: // An earlier run of this gateway signed r, which may show state that this gateway has lost.
		g.listener.OwnRecordSeen(r)
	case record.Refused:
		g.report.Log.Debug("record refused", "from", string(from), "err", err)
		if !errors.Is(err, trust.ErrEphemeralExpired) { // A peer whose clock is behind still passes such a record on.
			g.report.Refuse("", "by %s: %v", from, err)
		}
	}
}

// accept updates the state that depends on a new current record, and notifies the listener.
func (g *Registry) accept(r *record.Record, from Source) {
	if r.Leaf() {
		g.listener.LeafAccepted(r)
	} else if r.ID != g.self.ID {
		audit := from != FromDisk // A stored record is no news.
		g.remember(r, audit)
		g.pins.Follow(r)
		g.rollbacks.observe(r)
		g.listener.RecordAccepted(r, from)
		g.revocations.ResendArchived(r)
	}
}

// RemoveRevoked reports the other gateways for whose certificates isRevoked is true to the listener. Their records stay.
func (g *Registry) RemoveRevoked(isRevoked func(trust.Chain) bool) {
	for _, r := range g.book.All() {
		if r.ID != g.self.ID && isRevoked(r.Chain) {
			g.listener.GatewayRemoved(r.ID)
		}
	}
}

// recordInterval is the interval at which a gateway may change its record (docs/security.md).
const recordInterval = time.Second

// Run accepts the records that the rate limit deferred, so that the newest takes effect even if no peer resends it.
// While records wait, Run tries at each full second.
func (g *Registry) Run(ctx context.Context) error {
	for g.deferred.Wait(ctx) && loop.Sleep(ctx, loop.Coarse(recordInterval/2)) {
		for _, r := range append(g.book.ReleaseDeferred(time.Now()), g.directory.ReleaseDeferred(time.Now())...) {
			g.report.Count("record.accepted")
			g.accept(r, FromRateLimit)
		}
		if g.book.HasDeferred() || g.directory.HasDeferred() {
			g.deferred.Fire()
		}
	}
	return nil
}

// Expire drops expired records and revocations. It reports whether Save has changes to store.
func (g *Registry) Expire() (unsaved bool) {
	now := g.self.Now()
	for _, id := range g.expireRecords(now) {
		g.listener.GatewayRemoved(id)
	}
	g.directory.Expire(now)
	g.revocations.Expire(now)
	// The remaining gateways are still members, so remember refreshes their entries in the history, without an audit.
	for _, r := range g.book.All() {
		g.revocations.ResendArchived(r)
		if r.ID != g.self.ID {
			g.remember(r, false)
		}
	}
	expired := g.Expired()
	for _, r := range expired {
		g.remember(r, false)
	}
	g.rollbacks.expire(g.book)
	return g.history.expire(now) || int64(len(expired)) < g.expiredSaved.Load()
}
