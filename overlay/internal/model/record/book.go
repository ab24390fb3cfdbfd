package record

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Book is the store of accepted records: the newest of every gateway. It is safe for concurrent use.
type Book struct {
	root        *trust.Root
	self        trust.GatewayID
	memo        *Memo       // nil: none
	revocations Revocations // nil: none
	directory   bool        // see NewDirectory

	mu         sync.Mutex // guards all below
	entries    map[trust.GatewayID]*entry
	raws       map[[32]byte]trust.GatewayID  // SHA-256 of what is stored or waits
	names      map[string][]trust.GatewayID  // the gateways that have each name
	proofs     map[trust.GatewayID][2][]byte // of equivocation, the first pair
	superseded []trust.GatewayID             // since the last Expire
	sorted     []*Record                     // all, ascending by ID
	summary    *[32]byte                     // of sorted; nil: to be made
	waiting    map[trust.GatewayID]struct{}  // entries with a next
	grants     grantIndex                    // of all records
	hosts      map[host][]*Record            // of a directory
	copies     int                           // how many records are not replicated
}

// entry is what the book knows of one gateway.
type entry struct {
	record  *Record
	next    *Record   // newer, held back by the rate limit; nil: none
	running bool      // it answers probes
	tokens  float64   // changes that may come at once
	refill  time.Time // when tokens was right
}

// Verdict is what became of an offered record.
type Verdict int

// The verdicts.
const (
	Refused  Verdict = iota // does not verify
	Accepted                // is now what the book has
	Known                   // is what the book has
	Older                   // the book has a newer one
	Conflict                // same order, other body: it won; the pair is kept as proof
	Lost                    // same order, other body: it lost; the pair is kept as proof
	Limited                 // too many changes of this gateway in too short a time; it waits unless a newer one does
	OwnAhead                // is of this gateway, which has not made it, and not behind its own
)

// String is the name that counters use.
func (v Verdict) String() string {
	names := [...]string{"refused", "accepted", "known", "older", "conflict", "lost", "limited", "own-ahead"}
	if v < 0 || int(v) >= len(names) {
		return fmt.Sprintf("verdict %d", int(v))
	}
	return names[v]
}

// Changes accepted per identity (docs/reference/security.md, Resource limits).
const (
	changesPerSecond = 1
	changesBurst     = 10
)

// NewBook returns an empty book for the gateway self.
func NewBook(root *trust.Root, self trust.GatewayID) *Book {
	return &Book{
		root:    root,
		self:    self,
		entries: make(map[trust.GatewayID]*entry),
		raws:    make(map[[32]byte]trust.GatewayID),
		names:   make(map[string][]trust.GatewayID),
		proofs:  make(map[trust.GatewayID][2][]byte),
		waiting: make(map[trust.GatewayID]struct{}),
	}
}

// Offer verifies a record that came from outside and takes it in if it is newer than what the book
// has. The record that it returns is the one that the verdict is about, and verified: with Known and
// Older it is the book's, with Accepted it can be a newer one that the rate limit had held back. It is
// nil only with Refused; the error is then one of package trust's, ErrFull or ErrLeaf.
//
// now is the time for validity checks. tick measures time for the rate limit: it must come from a
// clock that never goes back or stands still, whatever happens to now.
func (b *Book) Offer(raw []byte, now, tick time.Time) (Verdict, *Record, error) {
	sum := sha256.Sum256(raw)
	if v, r := b.seen(sum, tick); r != nil {
		return v, r, nil
	}
	if r := b.recall(sum); r != nil && !b.misfiled(r) && b.root.ValidAt(r.Chain, now) == nil {
		return b.OfferVerified(r, tick)
	}
	r, err := Decode(raw)
	if err != nil {
		return Refused, nil, err
	}
	if b.misfiled(r) {
		return Refused, nil, ErrLeaf
	}
	r.sum = sum
	if newer := b.newerThan(r); newer != nil {
		return Older, newer, nil
	}
	if err := b.verify(r, now); err != nil {
		return Refused, nil, err
	}
	b.remember(r)
	return b.take(r, tick)
}

// Verify is the function Verify for a record that may be in the book, or whose
// chain may be: what was verified before is not again, validity is always. The
// book is not changed; OfferVerified offers it the record.
func (b *Book) Verify(raw []byte, now time.Time) (*Record, error) {
	sum := sha256.Sum256(raw)
	if r := b.held(sum); r != nil {
		if err := b.root.ValidAt(r.Chain, now); err != nil {
			return nil, fmt.Errorf("record: %w", err)
		}
		return r, nil
	}
	r, err := Decode(raw)
	if err != nil {
		return nil, err
	}
	r.sum = sum
	if err := b.verify(r, now); err != nil {
		return nil, err
	}
	return r, nil
}

// held returns the record with these bytes, stored or waiting; nil if there is none.
func (b *Book) held(sum [32]byte) *Record {
	b.mu.Lock()
	defer b.mu.Unlock()
	id, ok := b.raws[sum]
	if !ok {
		return nil
	}
	if e := b.entries[id]; e.next != nil && e.next.sum == sum {
		return e.next
	}
	return b.entries[id].record
}

// OfferVerified is Offer for a record that Verify of this book returned.
func (b *Book) OfferVerified(r *Record, tick time.Time) (Verdict, *Record, error) {
	if v, known := b.seen(r.sum, tick); known != nil {
		return v, known, nil
	}
	if newer := b.newerThan(r); newer != nil {
		return Older, newer, nil
	}
	return b.take(r, tick)
}

// take decides about a verified record.
func (b *Book) take(r *Record, tick time.Time) (Verdict, *Record, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.ID == b.self {
		return b.ownLocked(r), r, nil
	}
	return b.takeLocked(r, tick)
}

// seen answers for bytes that the book has verified before.
func (b *Book) seen(sum [32]byte, tick time.Time) (Verdict, *Record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	id, ok := b.raws[sum]
	if !ok {
		return 0, nil
	}
	e := b.entries[id]
	if r := b.releaseLocked(e, tick); r != nil {
		return Accepted, r
	}
	if e.next != nil && e.next.sum == sum {
		return Limited, e.next
	}
	return Known, e.record
}

// newerThan returns the stored record of a gateway if r is older, before any signature of r is
// checked: replayed or forged old records cost no public-key work.
func (b *Book) newerThan(r *Record) *Record {
	id := trust.IDOf(b.root.ID(), r.Chain.Certificate.Identity)
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.entries[id]
	if e == nil || r.Order().Compare(e.record.Order()) >= 0 {
		return nil
	}
	return e.record
}

// verify checks a decoded record; its chain only if that is not the one of the
// record that is stored, which it shares then.
func (b *Book) verify(r *Record, now time.Time) error {
	if stored, ok := b.Get(trust.IDOf(b.root.ID(), r.Chain.Certificate.Identity)); ok && stored.Chain.Key() == r.Chain.Key() {
		r.Chain = stored.Chain
	} else if err := b.root.VerifyChainForm(r.Chain); err != nil {
		return fmt.Errorf("record: %w", err)
	}
	return r.verify(b.root, now)
}

// ownLocked handles a record of this gateway that came from a peer.
func (b *Book) ownLocked(r *Record) Verdict {
	if e := b.entries[b.self]; e != nil {
		if v := b.compareLocked(e.record, r); v == Older || v == Known {
			return v
		}
	}
	return OwnAhead
}

// takeLocked decides about a verified record of another gateway.
func (b *Book) takeLocked(r *Record, tick time.Time) (Verdict, *Record, error) {
	holder, losers := b.rivalsLocked(r)
	if holder != nil {
		return Older, holder, nil
	}
	e := b.entries[r.ID]
	if e == nil {
		if len(losers) == 0 && !b.admitLocked(r) {
			return Refused, nil, fmt.Errorf("record of %s: %w", r.name(), ErrFull)
		}
		e = &entry{tokens: changesBurst, refill: tick}
		b.entries[r.ID] = e
	}
	verdict := b.compareLocked(e.record, r)
	switch {
	case verdict == Older || verdict == Known:
		return verdict, e.record, nil
	case verdict == Lost:
		return Lost, r, nil
	}
	if e.next != nil && !b.newerLocked(e.next, r) {
		if next := b.releaseLocked(e, tick); next != nil {
			return Accepted, next, nil
		}
		return Limited, r, nil
	}
	if !e.spend(tick) {
		b.dropNextLocked(e)
		e.next, b.raws[r.sum] = r, r.ID
		b.waiting[r.ID] = struct{}{}
		return Limited, r, nil
	}
	b.putLocked(e, r)
	b.supersedeLocked(losers)
	return verdict, r, nil
}

// rivalsLocked looks at other gateways with the name of r: holder is one that supersedes r, losers are
// those that r supersedes.
func (b *Book) rivalsLocked(r *Record) (holder *Record, losers []trust.GatewayID) {
	for _, id := range b.names[r.name()] {
		switch other := b.entries[id].record; {
		case id == r.ID:
		case b.Supersedes(other, r):
			return other, nil
		case id != b.self && b.Supersedes(r, other):
			losers = append(losers, id)
		}
	}
	return nil, losers
}

func (r *Record) name() string { return r.Chain.Certificate.Gateway }

// Supersedes reports whether r takes the place of another gateway with the same
// name: by a later epoch, then a higher generation, of two equal ones by the smaller identity. Only
// an issuer that could have certified the other one has a say about it: without
// that, one organisation could put out the gateways of all others.
func (r *Record) Supersedes(other *Record) bool {
	c, d := r.Chain.Certificate, r.Chain.Delegation
	oc, od := other.Chain.Certificate, other.Chain.Delegation
	if !r.mayReplace(other) {
		return false
	}
	if d.Epoch != od.Epoch {
		return d.Epoch > od.Epoch
	}
	if c.Generation != oc.Generation {
		return c.Generation > oc.Generation
	}
	return bytes.Compare(c.Identity[:], oc.Identity[:]) < 0
}

func (r *Record) mayReplace(other *Record) bool {
	d, od := r.Chain.Delegation, other.Chain.Delegation
	return d.Number == od.Number || d.Organisation == od.Organisation && strings.HasPrefix(other.Chain.Certificate.Site, d.SitePrefix)
}

// Supersedes is Record.Supersedes, except that a revoked record loses against one that is not.
func (b *Book) Supersedes(r, other *Record) bool {
	if revoked := b.revoked(other); revoked != b.revoked(r) {
		return revoked && r.mayReplace(other)
	}
	return r.Supersedes(other)
}

// Revocations says which certificates are revoked. It must not call the book.
type Revocations interface{ Revoked(trust.Chain) bool }

// Consult tells the book which records are revoked. Call it before any other method.
func (b *Book) Consult(revocations Revocations) { b.revocations = revocations }

func (b *Book) revoked(r *Record) bool { return b.revocations != nil && b.revocations.Revoked(r.Chain) }

// compareLocked says what r is to the record that stands in its place, nil for
// none, before limits. Of two bodies of one order the smaller hash wins
// everywhere, and the pair is kept.
func (b *Book) compareLocked(stands, r *Record) Verdict {
	if stands == nil {
		return Accepted
	}
	switch c := r.Order().Compare(stands.Order()); {
	case c < 0:
		return Older
	case c > 0:
		return Accepted
	case r.BodyHash == stands.BodyHash:
		return Known // the signature differs, what it says does not
	}
	if _, proven := b.proofs[r.ID]; !proven {
		b.proofs[r.ID] = [2][]byte{stands.Raw, r.Raw}
	}
	if bytes.Compare(r.BodyHash[:], stands.BodyHash[:]) > 0 {
		return Lost
	}
	return Conflict
}

// putLocked makes r the record of its entry.
func (b *Book) putLocked(e *entry, r *Record) {
	b.dropNextLocked(e)
	if at := b.placeLocked(r.ID); e.record == nil {
		b.sorted = slices.Insert(b.sorted, at, r)
	} else {
		b.unindexLocked(e.record)
		b.sorted[at] = r
	}
	e.record = r
	b.raws[r.sum] = r.ID
	b.names[r.name()] = append(b.names[r.name()], r.ID)
	b.grants.add(r, 1)
	for _, h := range b.hostsOf(r) {
		b.hosts[h] = append(b.hosts[h], r)
	}
	b.countLocked(r, 1)
}

// countLocked notes that a record was added (1) or removed (-1).
func (b *Book) countLocked(r *Record, n int) {
	if b.replicates(r) {
		b.summary = nil
	} else {
		b.copies += n
	}
}

// placeLocked is where a gateway stands in sorted, or would.
func (b *Book) placeLocked(id trust.GatewayID) int {
	at, _ := slices.BinarySearchFunc(b.sorted, id, func(r *Record, id trust.GatewayID) int { return r.ID.Compare(id) })
	return at
}

func (b *Book) unindexLocked(r *Record) {
	delete(b.raws, r.sum)
	b.grants.add(r, -1)
	for _, h := range b.hostsOf(r) {
		at := slices.Index(b.hosts[h], r)
		if b.hosts[h] = slices.Delete(b.hosts[h], at, at+1); len(b.hosts[h]) == 0 {
			delete(b.hosts, h)
		}
	}
	b.countLocked(r, -1)
	ids := slices.DeleteFunc(b.names[r.name()], func(id trust.GatewayID) bool { return id == r.ID })
	if b.names[r.name()] = ids; len(ids) == 0 {
		delete(b.names, r.name())
	}
}

func (b *Book) removeLocked(id trust.GatewayID) {
	e := b.entries[id]
	b.dropNextLocked(e)
	b.unindexLocked(e.record)
	at := b.placeLocked(id)
	b.sorted = slices.Delete(b.sorted, at, at+1)
	delete(b.entries, id)
	delete(b.proofs, id)
}

func (b *Book) supersedeLocked(ids []trust.GatewayID) {
	for _, id := range ids {
		b.removeLocked(id)
		b.superseded = append(b.superseded, id)
	}
}

// PutOwn verifies and takes in a record that this gateway made.
func (b *Book) PutOwn(raw []byte, now time.Time) (*Record, error) { return b.putOwn(raw, now, false) }

// PutOwnExpired is PutOwn for a gateway that runs with an expired certificate until it is renewed.
func (b *Book) PutOwnExpired(raw []byte, now time.Time) (*Record, error) {
	return b.putOwn(raw, now, true)
}

func (b *Book) putOwn(raw []byte, now time.Time, expired bool) (*Record, error) {
	r, err := Decode(raw)
	if err != nil {
		return nil, err
	}
	r.sum = sha256.Sum256(raw)
	if err = b.verify(r, now); expired && errors.Is(err, trust.ErrExpired) {
		err = r.verifyContent(b.root)
	}
	if err != nil {
		return nil, err
	}
	if r.ID != b.self {
		return nil, fmt.Errorf("record of %s is not our own", r.name())
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.entries[r.ID]
	if e == nil {
		e = new(entry)
		b.entries[r.ID] = e
	}
	b.putLocked(e, r)
	return r, nil
}

// Get returns the record of a gateway.
func (b *Book) Get(id trust.GatewayID) (*Record, bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.entries[id]
	if e == nil {
		return nil, false
	}
	return e.record, true
}

// Len is how many records there are.
func (b *Book) Len() int {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.entries)
}

// All returns all records, ascending by gateway ID, in a slice of the caller's.
func (b *Book) All() []*Record {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.sorted)
}

// Draw returns up to n gateways at random that fit, and looks at few more than it needs.
func (b *Book) Draw(n int, fits func(trust.GatewayID) bool) (out []trust.GatewayID) {
	for all := b.All(); len(all) > 0 && len(out) < n; {
		i, last := rand.IntN(len(all)), len(all)-1
		if b.replicates(all[i]) && fits(all[i].ID) {
			out = append(out, all[i].ID)
		}
		all[i], all = all[last], all[:last]
	}
	return out
}

// Granted calls yield for sites that were granted a prefix with addr in it,
// until that returns false; a site may come more than once. yield must not call
// the book.
func (b *Book) Granted(addr netip.Addr, yield func(site string) bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.grants.at(addr, yield)
}

// Expire forgets gateways whose certificate has expired, tombstones too. It returns them, and those
// superseded by another gateway of their name since the last call, so that the caller drops its state
// of them.
func (b *Book) Expire(now time.Time) []trust.GatewayID {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := slices.DeleteFunc(b.superseded, func(id trust.GatewayID) bool { return b.entries[id] != nil })
	b.superseded = nil
	for _, r := range slices.Clone(b.sorted) {
		if r.ID != b.self && errors.Is(b.root.ValidAt(r.Chain, now), trust.ErrExpired) {
			b.removeLocked(r.ID)
			out = append(out, r.ID)
		}
	}
	return out
}

// Equivocations returns, by gateway, the first two records that it signed with
// the same order and different bodies.
func (b *Book) Equivocations() map[trust.GatewayID][2][]byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.proofs)
}

// newerLocked reports whether r takes the place of the record that stands there.
func (b *Book) newerLocked(stands, r *Record) bool {
	v := b.compareLocked(stands, r)
	return v == Accepted || v == Conflict
}
