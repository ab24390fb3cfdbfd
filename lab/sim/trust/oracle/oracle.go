// Package oracle decides whether a mesh has kept its promises about membership. It shares no code with the
// product: it sees the results of commands and the status of the gateways, and tracks which gateway must know what.
//
// Each command that changes something creates a fact. The gateway that reported success knows it from then on; a
// command that failed may have had its effect, and creates a fact that no gateway has to know. Facts spread between
// gateways that are connected, and a restore or a crash sets a gateway back to what its disk knew.
package oracle

import (
	"fmt"
	"math/big"
	"net/netip"
	"slices"
	"time"
)

// Invariant is the name of a promise.
type Invariant string

// The invariants.
const (
	Removal   Invariant = "a removed identity never regains access"
	Ownership Invariant = "a prefix has one owner"
	TicketUse Invariant = "a ticket is used no more often than it allows"
	Renewal   Invariant = "a member in good standing starts, is renewed and is routed"
	Bounded   Invariant = "state stays bounded"
	Range     Invariant = "an organisation keeps its range"
	ACL       Invariant = "a gateway has the latest ACL of its own organisation, or fails closed"
	Signers   Invariant = "members agree on the signers"
)

// Violation is a broken promise.
type Violation struct {
	Invariant Invariant `json:"invariant"`
	Text      string    `json:"text"`
}

func (v *Violation) Error() string { return fmt.Sprintf("%s: %s", v.Invariant, v.Text) }

// Oracle follows one mesh. Members are identified by the number of their machine. It is for one goroutine.
type Oracle struct {
	// Checked counts how often an invariant was put to the test, and Excluded how often it was not, by reason.
	Checked  map[Invariant]int
	Excluded map[Exclusion]int

	members    []*member // in the order of their joins
	tickets    map[int]*ticket
	recoveries []recovery
	heard      knowledge // what a gateway without an issuing key has stored
	facts      int
	ledger     knowledge // the facts that only issuers replicate
	violation  *Violation
	partner    *partner       // nil: the mesh has one organisation
	acls       map[string]acl // by text

	revokedKeys []keyRevocation
}

// New returns the Oracle of a mesh whose founder is machine 0.
func New(founder Identity) *Oracle {
	o := &Oracle{Checked: make(map[Invariant]int), Excluded: make(map[Exclusion]int), tickets: make(map[int]*ticket), acls: make(map[string]acl)}
	o.add(0, founder)
	return o
}

// Violation returns the first one; nil if there is none.
func (o *Oracle) Violation() *Violation { return o.violation }

func (o *Oracle) fail(i Invariant, format string, args ...any) {
	if o.violation == nil {
		o.violation = &Violation{i, fmt.Sprintf(format, args...)}
	}
}

// fact is the number of something that has happened. Zero is none, and is never known.
type fact int

// knowledge is an immutable set of facts. The zero value is empty.
type knowledge struct{ bits *big.Int }

func (k knowledge) set() *big.Int {
	if k.bits == nil {
		return new(big.Int)
	}
	return k.bits
}

func (k knowledge) has(f fact) bool             { return k.set().Bit(int(f)) == 1 }
func (k knowledge) hasAny(of []fact) bool       { return slices.ContainsFunc(of, k.has) }
func (k knowledge) with(f fact) knowledge       { return knowledge{new(big.Int).SetBit(k.set(), int(f), 1)} }
func (k knowledge) union(l knowledge) knowledge { return knowledge{new(big.Int).Or(k.set(), l.set())} }
func (k knowledge) minus(l knowledge) knowledge {
	return knowledge{new(big.Int).AndNot(k.set(), l.set())}
}

// newFact returns a fact that every gateway replicates.
func (o *Oracle) newFact() fact {
	o.facts++
	return fact(o.facts)
}

// newLedgerFact returns a fact that only issuers replicate.
func (o *Oracle) newLedgerFact() fact {
	f := o.newFact()
	o.ledger = o.ledger.with(f)
	return f
}

// member is a machine that has joined, through all its key rotations.
type member struct {
	machine    int
	name, site string
	ids        []string // the last is the current one
	ticket     *ticket  // nil for the founder

	memory, disk knowledge
	unsaved      knowledge             // the removals in disk that still wait for the retry of a write
	late         knowledge             // the removals whose revocations had expired when it could first hear of them
	met          map[*member]time.Time // when it last stored the address of a peer that answered
	own          knowledge             // ledger facts that its certificates show
	view         *View                 // nil: does not run
	settled      bool                  // it has run, in the same partition, since the mesh last converged
	seen         time.Time             // when it last ran
	interrupted  bool                  // its pruning is delayed: it was off or partitioned for weeks, or had a wrong clock
	issuer       bool                  // when it last ran
	issued       bool                  // it has been an issuer
	witnessed    map[int]string        // the ACL that it has seen each machine enforce, since it last started

	joined       fact      // in the ledger
	ran          fact      // its first record
	certificate  fact      // its latest one
	notAfter     time.Time // of the certificate on its disk
	epoch        int       // how many recoveries that certificate has followed
	rotatedIn    int       // epoch when its last key rotation began
	rotations    int       // that have succeeded
	stolenCA     bool      // a restore has brought back a certificate of a CA that was declared stolen
	latestExpiry time.Time
	latestClock  time.Time // the latest time that its clock has shown while it ran
	claims       []*claim
	removals     []removal
	rivals       []*member // that may keep its name

	excluded Exclusion // why nothing is promised to it any more
}

func (m *member) String() string { return fmt.Sprintf("m%d (%s)", m.machine, m.name) }

// learn adds a fact that is on the member's disk.
func (m *member) learn(f fact) { m.memory, m.disk = m.memory.with(f), m.disk.with(f) }

// dials reports whether m introduces itself to another member. It does so only at addresses that have answered.
func (m *member) dials(now time.Time, other *member) bool {
	return now.Sub(m.met[other]) < grace
}

func (m *member) ephemeral() bool { return m.ticket != nil && m.ticket.Ephemeral }

func (m *member) leaf() bool { return m.ticket != nil && m.ticket.Leaf }

func (m *member) removedIn(k knowledge) bool {
	return slices.ContainsFunc(m.removals, func(r removal) bool { return k.has(r.fact) })
}

// refusedIn is removedIn without the removals that do not cover the member's certificate since a recovery.
func (m *member) refusedIn(k knowledge) bool {
	return slices.ContainsFunc(m.removals, func(r removal) bool { return k.has(r.fact) && (r.undoneIn == 0 || m.epoch < r.undoneIn) })
}

type removal struct {
	fact     fact
	at       time.Time
	by       *member // nil: not known
	undoneIn int     // the number of the first recovery that has missed it; zero: none
	fetched  bool    // an issuer of a later root CA has made a removal of its own from it
}

type recovery struct {
	fact    fact
	at      time.Time
	stolen  bool
	by      *member
	without []int // the machines that it left out
}

// claim is one grant of a prefix to a member.
type claim struct {
	prefix   netip.Prefix
	granted  fact
	released []fact
	shownIn  fact // the certificate with its last change
	doubtful bool // a recovery may have undone that change
}

type ticket struct {
	TicketRequest
	number    int
	issuer    *member
	expiry    time.Time
	uses      []fact
	cancelled []fact
}

func (o *Oracle) member(machine int) *member {
	return o.members[slices.IndexFunc(o.members, func(m *member) bool { return m.machine == machine })]
}

func (o *Oracle) add(machine int, id Identity) *member {
	m := &member{
		machine: machine, name: id.Name, site: id.Site, ids: []string{id.ID}, notAfter: id.NotAfter, latestExpiry: id.NotAfter,
		met: make(map[*member]time.Time), joined: o.newLedgerFact(), certificate: o.newFact(),
	}
	m.learn(m.certificate)
	m.show(m.joined)
	for _, p := range id.Prefixes {
		c := &claim{prefix: p, granted: o.newLedgerFact(), shownIn: m.certificate}
		m.claims = append(m.claims, c)
		m.show(c.granted)
	}
	o.members = append(o.members, m)
	return m
}

// show adds a ledger fact that follows from the member's certificate.
func (m *member) show(f fact) {
	m.learn(f)
	m.own = m.own.with(f)
}
