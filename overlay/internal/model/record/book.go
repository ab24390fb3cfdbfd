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
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Book stores the newest accepted record of every gateway. It is safe for concurrent use.
//
// Offer verifies a record from a peer, and then applies these rules:
//   - A record with a higher Order replaces the stored record of its gateway; see compareLocked.
//   - A machine that enrols under an existing name has a new ID, and displaces the old gateway; see Supersedes.
//   - The number of gateways of a delegation is limited; see admission.go.
//   - Two different records of one gateway with the same Order are an equivocation. The smaller hash wins, and the book
//     keeps both records as proof.
//   - A gateway that changes its record too often has its newest record deferred; see ratelimit.go.
type Book struct {
	root        *trust.Root
	self        trust.GatewayID
	memo        *Memo       // verified records that the books of a simulation share; may be nil
	revocations Revocations // see SetRevocations; may be nil
	directory   bool        // the book stores the records of leaves; see NewDirectory

	mu             sync.Mutex // guards all below
	entries        map[trust.GatewayID]*entry
	byRawHash      map[[32]byte]trust.GatewayID  // the gateway of each stored or deferred record, by Record.sum
	names          map[string][]trust.GatewayID  // the gateways that have each name
	equivocations  map[trust.GatewayID][2][]byte // see Equivocations
	superseded     []trust.GatewayID             // the gateways that other gateways have displaced since the last Expire
	sorted         []*Record                     // all stored records, ascending by ID
	summary        *[32]byte                     // the cached result of Summary; nil after a change
	contentSummary *[32]byte                     // the same for Contents.Summary
	deferredIDs    map[trust.GatewayID]struct{}  // the gateways that have a deferred record
	grants         grantIndex                    // the grants of all stored records
	hosts          map[hostKey][]*Record         // only in a directory: the records by name, site and address
	copies         int                           // how many stored records are copies from the directory; see NewDirectory
}

// entry is what the book knows of one gateway.
type entry struct {
	record     *Record
	deferred   *Record   // a newer record that the rate limit holds back; nil if there is none
	running    bool      // the gateway answers probes
	tokens     float64   // the token bucket of the rate limit: how many changes the book would accept at once
	refilledAt time.Time // when tokens was last updated
}

// Verdict says what the book has done with an offered record.
type Verdict int

// The verdicts.
const (
	Refused  Verdict = iota // the record is invalid, or the book cannot store it
	Accepted                // the book has stored the record
	Known                   // the book already has the record
	Older                   // the book has a newer record, or that of a gateway that has taken over the name
	Conflict                // the record has replaced another with the same order; both are kept as proof
	Lost                    // the record has lost against another with the same order; both are kept as proof
	Limited                 // the gateway changes too often; the record is deferred, unless a newer record already is
	OwnAhead                // the record has this gateway's identity, differs from its current record, and is not older
)

// String is the name that counters use.
func (v Verdict) String() string {
	names := [...]string{"refused", "accepted", "known", "older", "conflict", "lost", "limited", "own-ahead"}
	if v < 0 || int(v) >= len(names) {
		return fmt.Sprintf("verdict %d", int(v))
	}
	return names[v]
}

// The rate limit for the record changes of one identity (docs/security.md, Resource limits).
const (
	changesPerSecond = 1
	changesBurst     = 10
)

// NewBook returns an empty book for the gateway self.
func NewBook(root *trust.Root, self trust.GatewayID) *Book {
	return &Book{
		root:          root,
		self:          self,
		entries:       make(map[trust.GatewayID]*entry),
		byRawHash:     make(map[[32]byte]trust.GatewayID),
		names:         make(map[string][]trust.GatewayID),
		equivocations: make(map[trust.GatewayID][2][]byte),
		deferredIDs:   make(map[trust.GatewayID]struct{}),
	}
}

// Offer verifies a record from a peer, and stores it if it is newer than the stored record of its gateway.
//
// The returned record is always verified. With Known and Older, it is the record in the book. With Accepted, it can be
// a newer record that the rate limit had deferred. It is nil only with Refused; the error then wraps ErrFull, ErrLeaf
// or an error of package trust.
//
// now is the time for validity checks. tick is the time for the rate limit. tick must come from a clock that never goes
// back or stands still, whatever happens to now.
func (b *Book) Offer(raw []byte, now, tick time.Time) (Verdict, *Record, error) {
	// Gossip delivers most records many times, so the checks that need no signature verification come first.
	sum := sha256.Sum256(raw)
	if v, r := b.offerKnown(sum, tick); r != nil {
		return v, r, nil
	}
	// In a simulation, another book may have verified the same bytes already.
	if r := b.recall(sum); r != nil && !b.misfiled(r) && b.root.ValidAt(r.Chain, now) == nil {
		return b.OfferVerified(r, tick)
	}
	r, err := Decode(raw)
	if err != nil {
		return Refused, nil, err
	}
	if b.misfiled(r) { // the record of a leaf belongs in the directory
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

// Verify is like the function Verify, but does not check the signatures of a record or a chain that the book already has.
// It always checks the validity period. Verify does not change the book; OfferVerified does.
func (b *Book) Verify(raw []byte, now time.Time) (*Record, error) {
	sum := sha256.Sum256(raw)
	if r := b.lookUpRaw(sum); r != nil {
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

// lookUpRaw returns the stored or deferred record whose bytes have the hash sum, or nil.
func (b *Book) lookUpRaw(sum [32]byte) *Record {
	b.mu.Lock()
	defer b.mu.Unlock()
	id, ok := b.byRawHash[sum]
	if !ok {
		return nil
	}
	if e := b.entries[id]; e.deferred != nil && e.deferred.sum == sum {
		return e.deferred
	}
	return b.entries[id].record
}

// OfferVerified is Offer for a record that Verify of this book returned.
func (b *Book) OfferVerified(r *Record, tick time.Time) (Verdict, *Record, error) {
	if v, known := b.offerKnown(r.sum, tick); known != nil {
		return v, known, nil
	}
	if newer := b.newerThan(r); newer != nil {
		return Older, newer, nil
	}
	return b.take(r, tick)
}

// take returns the verdict on a verified record, and stores or defers the record accordingly.
func (b *Book) take(r *Record, tick time.Time) (Verdict, *Record, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.ID == b.self {
		return b.ownLocked(r), r, nil
	}
	return b.takeLocked(r, tick)
}

// offerKnown is Offer for a record that is already stored or deferred, and whose bytes have the hash sum. It also
// releases the gateway's deferred record if the rate limit allows that. For other bytes, it returns a nil record.
func (b *Book) offerKnown(sum [32]byte, tick time.Time) (Verdict, *Record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	id, ok := b.byRawHash[sum]
	if !ok {
		return 0, nil // the verdict has no meaning without a record
	}
	e := b.entries[id]
	if r := b.releaseLocked(e, tick); r != nil {
		return Accepted, r
	}
	if e.deferred != nil && e.deferred.sum == sum {
		return Limited, e.deferred
	}
	return Known, e.record
}

// newerThan returns the stored record of r's gateway if that record is newer than r, and otherwise nil. Offer calls it
// before any signature is checked, so that replayed or forged old records cause no public-key operations.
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

// verify checks a decoded record. If the stored record of the gateway has the same chain, r shares that chain,
// whose signatures are not checked again.
func (b *Book) verify(r *Record, now time.Time) error {
	stored, ok := b.Get(trust.IDOf(b.root.ID(), r.Chain.Certificate.Identity))
	if ok && stored.Chain.Key() == r.Chain.Key() {
		r.Chain = stored.Chain
	} else if err := b.root.VerifyChainForm(r.Chain); err != nil {
		return fmt.Errorf("record: %w", err)
	}
	return r.verify(b.root, now)
}

// ownLocked returns the verdict on a record of this gateway that came from a peer. The book never stores such a record.
func (b *Book) ownLocked(r *Record) Verdict {
	if e := b.entries[b.self]; e != nil {
		if v := b.compareLocked(e.record, r); v == Older || v == Known {
			return v
		}
	}
	return OwnAhead
}

// takeLocked is take for the record of another gateway. The record must pass four checks in turn: no other gateway holds
// its name, the book has room, the record is newer than the stored and the deferred record, and the rate limit allows it.
func (b *Book) takeLocked(r *Record, tick time.Time) (Verdict, *Record, error) {
	holder, losers := b.rivalsLocked(r)
	if holder != nil {
		return Older, holder, nil
	}
	e := b.entries[r.ID]
	if e == nil {
		// A new gateway that supersedes another gateway takes its room.
		if len(losers) == 0 && !b.admitLocked(r) {
			return Refused, nil, fmt.Errorf("record of %s: %w", r.name(), ErrFull)
		}
		e = &entry{tokens: changesBurst, refilledAt: tick}
		b.entries[r.ID] = e
	}
	verdict := b.compareLocked(e.record, r)
	switch {
	case verdict == Older || verdict == Known:
		return verdict, e.record, nil
	case verdict == Lost:
		return Lost, r, nil
	}
	if e.deferred != nil && !b.replacesLocked(e.deferred, r) {
		// The deferred record is at least as new as r, so r is not needed.
		if next := b.releaseLocked(e, tick); next != nil {
			return Accepted, next, nil
		}
		return Limited, r, nil
	}
	if !e.takeToken(tick) {
		b.dropDeferredLocked(e)
		e.deferred = r
		b.byRawHash[r.sum] = r.ID
		b.deferredIDs[r.ID] = struct{}{}
		return Limited, r, nil
	}
	b.putLocked(e, r)
	b.supersedeLocked(losers)
	return verdict, r, nil
}

// Revocations says which certificates are revoked. It must not call the book.
type Revocations interface{ Revoked(trust.Chain) bool }

// SetRevocations sets the revocation list that the book uses. Call it before any other method.
func (b *Book) SetRevocations(revocations Revocations) { b.revocations = revocations }

func (b *Book) revoked(r *Record) bool { return b.revocations != nil && b.revocations.Revoked(r.Chain) }

// compareLocked returns the verdict on r against the current record of its gateway, which may be nil. It ignores limits.
// Of two different bodies with the same order, the smaller hash wins, so that all gateways choose the same record.
// compareLocked keeps the first such pair as proof of the equivocation.
func (b *Book) compareLocked(current, r *Record) Verdict {
	if current == nil {
		return Accepted
	}
	switch c := r.Order().Compare(current.Order()); {
	case c < 0:
		return Older
	case c > 0:
		return Accepted
	case r.BodyHash == current.BodyHash:
		return Known // at most the signature differs
	}
	if _, proven := b.equivocations[r.ID]; !proven {
		b.equivocations[r.ID] = [2][]byte{current.Raw, r.Raw}
	}
	if bytes.Compare(r.BodyHash[:], current.BodyHash[:]) > 0 {
		return Lost
	}
	return Conflict
}

// putLocked makes r the record of its entry, drops any deferred record, and updates the indexes.
func (b *Book) putLocked(e *entry, r *Record) {
	b.dropDeferredLocked(e)
	at := b.sortedIndexLocked(r.ID)
	if e.record == nil {
		b.sorted = slices.Insert(b.sorted, at, r)
	} else {
		b.unindexLocked(e.record)
		b.sorted[at] = r
	}
	e.record = r
	b.byRawHash[r.sum] = r.ID
	b.names[r.name()] = append(b.names[r.name()], r.ID)
	b.grants.add(r, 1)
	for _, h := range b.hostsOf(r) {
		b.hosts[h] = append(b.hosts[h], r)
	}
	b.countLocked(r, 1)
}

// countLocked updates summary and copies after a record was added (n is 1) or removed (n is -1).
func (b *Book) countLocked(r *Record, n int) {
	if b.replicates(r) {
		b.summary, b.contentSummary = nil, nil
	} else {
		b.copies += n
	}
}

// sortedIndexLocked returns the index in sorted at which the record of a gateway is, or would be inserted.
func (b *Book) sortedIndexLocked(id trust.GatewayID) int {
	at, _ := slices.BinarySearchFunc(b.sorted, id, func(r *Record, id trust.GatewayID) int { return r.ID.Compare(id) })
	return at
}

// unindexLocked removes r from all indexes except sorted.
func (b *Book) unindexLocked(r *Record) {
	delete(b.byRawHash, r.sum)
	b.grants.add(r, -1)
	for _, h := range b.hostsOf(r) {
		at := slices.Index(b.hosts[h], r)
		b.hosts[h] = slices.Delete(b.hosts[h], at, at+1)
		if len(b.hosts[h]) == 0 {
			delete(b.hosts, h)
		}
	}
	b.countLocked(r, -1)
	ids := slices.DeleteFunc(b.names[r.name()], func(id trust.GatewayID) bool { return id == r.ID })
	b.names[r.name()] = ids
	if len(ids) == 0 {
		delete(b.names, r.name())
	}
}

func (b *Book) removeLocked(id trust.GatewayID) {
	e := b.entries[id]
	b.dropDeferredLocked(e)
	b.unindexLocked(e.record)
	at := b.sortedIndexLocked(id)
	b.sorted = slices.Delete(b.sorted, at, at+1)
	delete(b.entries, id)
	delete(b.equivocations, id)
}

// supersedeLocked removes gateways, and notes them for the result of Expire.
func (b *Book) supersedeLocked(ids []trust.GatewayID) {
	for _, id := range ids {
		b.removeLocked(id)
		b.superseded = append(b.superseded, id)
	}
}

// PutOwn verifies and stores a record that this gateway has signed.
func (b *Book) PutOwn(raw []byte, now time.Time) (*Record, error) { return b.putOwn(raw, now, false) }

// PutOwnExpired is PutOwn for a gateway that runs with an expired certificate until it is renewed.
func (b *Book) PutOwnExpired(raw []byte, now time.Time) (*Record, error) {
	return b.putOwn(raw, now, true)
}

func (b *Book) putOwn(raw []byte, now time.Time, allowExpired bool) (*Record, error) {
	r, err := Decode(raw)
	if err != nil {
		return nil, err
	}
	r.sum = sha256.Sum256(raw)
	err = b.verify(r, now)
	if allowExpired && errors.Is(err, trust.ErrExpired) {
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

// All returns all records, ascending by gateway ID. The caller may change the slice.
func (b *Book) All() []*Record {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.sorted)
}

// Draw returns up to n random gateways for which fits is true. It stops calling fits once it has n gateways.
func (b *Book) Draw(n int, fits func(trust.GatewayID) bool) (out []trust.GatewayID) {
	for all := b.All(); len(all) > 0 && len(out) < n; {
		i, last := rand.IntN(len(all)), len(all)-1
		if b.replicates(all[i]) && fits(all[i].ID) {
			out = append(out, all[i].ID)
		}
		all[i] = all[last]
		all = all[:last]
	}
	return out
}

// Granted calls yield for each site that has a grant containing addr, until yield returns false. A site may be
// reported more than once. yield must not call the book.
func (b *Book) Granted(addr netip.Addr, yield func(site string) bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.grants.at(addr, yield)
}

// Expire removes the other gateways whose certificates have expired, including those that have left. It returns their
// IDs, and the IDs of the gateways that were superseded since the last call and have not returned.
// The caller then drops its own state for those gateways.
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

// Equivocations returns the gateways that have signed two different records with the same order, each with its first
// such pair of records.
func (b *Book) Equivocations() map[trust.GatewayID][2][]byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.equivocations)
}

// replacesLocked reports whether r wins against current.
func (b *Book) replacesLocked(current, r *Record) bool {
	v := b.compareLocked(current, r)
	return v == Accepted || v == Conflict
}

// Find returns the records that match, ascending by gateway ID. match must not call the book.
func (b *Book) Find(match func(*Record) bool) (found []*Record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, r := range b.sorted {
		if match(r) {
			found = append(found, r)
		}
	}
	return found
}
