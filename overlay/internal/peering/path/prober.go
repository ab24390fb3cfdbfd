package path

import (
	"cmp"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// probeSize is the length of ordinary probes in bytes (docs/dev/protocol.md,
// section 3).
const probeSize = 128

// Sender sends a probe of size bytes to a peer at an address. It must not block
// and not call the Prober.
type Sender interface {
	SendProbe(peer trust.GatewayID, to via.Path, challenge [16]byte, size int) error
}

// Config is what a Prober is made from.
type Config struct {
	// Send is required.
	Send Sender

	// SendFramed sends a probe that looks like a WireGuard handshake initiation, or else like a transport
	// message, under the same rules as Send; nil: paths are not tested with such probes.
	SendFramed func(peer trust.GatewayID, to via.Path, challenge [16]byte, handshake bool) error

	// SecondPort returns the path to an address of a peer from another UDP port, the zero Path if there is
	// none. It must not call the Prober, and may be nil.
	SecondPort func(peer trust.GatewayID, to netip.AddrPort) via.Path

	// Keepalive sends a NAT keepalive to a validated address, under the same rules as Send; nil: none
	// is sent.
	Keepalive func(via.Path)

	// AwaitUse makes the next packet to a peer call Used, as each probe does. It must not call the Prober, and may be nil.
	AwaitUse func(trust.GatewayID)

	// Measured gets the smoothed RTT of a path after each reply. It must not call the Prober, and may be nil.
	Measured func(via.Path, time.Duration)

	// Self is this gateway, from which OnSuspicion counts its neighbours.
	Self trust.GatewayID

	// Metered says that this gateway's uplink is paid by volume; see metered.go.
	Metered bool

	// Leaf says that this member is a leaf; see Traits.Leaf.
	Leaf bool

	// Untranslated reports whether a reflexive address is one of this host, and the caller calls Moved when that
	// changes; nil: never. It must not call the Prober.
	Untranslated func(netip.AddrPort) bool

	// Seed should differ between gateways, so that they do not all probe a peer at the same time.
	Seed uint64

	// Allowed says whether an address that is not validated may be probed; nil: all. It is the place
	// to refuse addresses of the overlay and in granted prefixes, and broadcast addresses of own
	// networks; for private ones see PrivateLimit. Always refused are the unspecified address,
	// multicast, 255.255.255.255, port 0, link-local IPv6, and loopback unless configured. It must not
	// call the Prober.
	Allowed func(Candidate) bool

	// Loopback allows loopback addresses of every source: for tests on one
	// machine.
	Loopback bool

	// OnChange is called when the path of a peer appeared, moved, died, came back, became steady, or
	// got another MTU, leg or defect; ok is false when there is none any more. A path that died keeps
	// its address, with Alive false. All three callbacks are called by Run without any lock, one at a time, in the
	// order of events. They may be nil.
	OnChange func(peer trust.GatewayID, p Path, ok bool)
	// OnBoot is called with the first and every new boot ID of a peer.
	OnBoot func(peer trust.GatewayID, boot trust.BootID)
	// OnObserved is called with this gateway's reflexive address as a peer sees it, when that is new
	// on the probed path.
	OnObserved func(peer trust.GatewayID, mine netip.AddrPort)

	// MTUSizes are lengths of UDP payloads to measure paths with, ascending; none: no
	// measurement. Where the system fragments what is too long, sizes above the
	// path's MTU can count as passing.
	MTUSizes []int
	// MTURelayed is the longest size for paths through a relay; 0: they are not measured.
	MTURelayed int
	// Long counts the long packets that were sent to a peer: only while it changes is the
	// path measured. nil: never. It must not call the Prober.
	Long func(trust.GatewayID) uint32

	// Budget bounds probes to addresses that are not validated.
	Budget Budget

	// Logger may be nil for silence.
	Logger *slog.Logger
}

// Path is the state of the path to a peer. A copy.
type Path struct {
	Via    via.Path
	RTT    time.Duration // smoothed
	Proven time.Time     // of the last reply
	Loss   float64       // share of probes without reply, smoothed, 0 to 1
	Alive  bool          // replies come
	Steady bool          // and have come for long enough to prefer it to others, see Watch
	MTU    int           // longest UDP payload in bytes that was answered; 0: not measured

	// Watched says that a route is about to move if it is not steady.
	Watched bool
	// IdleDown says that the path does not answer and that this is not urgent: the mesh is large, and
	// the path is idle and not watched.
	IdleDown bool
	// Duplicate says that two machines with the peer's identity have answered recently, and SeesDuplicate that the
	// peer reports the same of this gateway.
	Duplicate, SeesDuplicate bool
	// Relay is the gateway through which the path leads; the zero ID: none.
	Relay trust.GatewayID
	// Leg is the path without a relay that was left for a defect. It still carries what the peer relays,
	// and what this gateway relays to it. The zero value unless Via is relayed.
	Leg via.Path

	Defect  Defect // there is no path without one
	Avoided Defect // of a path that would be preferred otherwise
}

// Counters are totals since New. A copy.
type Counters struct {
	Proven         uint64 `json:"proven"`          // probes to validated addresses
	Unproven       uint64 `json:"unproven"`        // probes to other addresses
	SendErrors     uint64 `json:"send_errors"`     // of them not sent
	Replies        uint64 `json:"replies"`         // that counted
	Misses         uint64 `json:"misses"`          // validated addresses that did not answer in time
	Unknown        uint64 `json:"unknown"`         // replies without outstanding challenge: late, replayed or forged
	WrongPeer      uint64 `json:"wrong_peer"`      // replies to a challenge for another peer
	OtherSource    uint64 `json:"other_source"`    // valid replies from another address than was probed
	RefusedAddress uint64 `json:"refused_address"` // candidates that may not be probed
	TooMany        uint64 `json:"too_many"`        // candidates above the limit per peer
	Limited        uint64 `json:"limited"`         // times that a limit put off probes
	Blocked        uint64 `json:"blocked"`         // times that a path passed probes and no WireGuard packets
	Comparisons    uint64 `json:"comparisons"`     // of the loss and latency of a peer's paths
	Withheld       uint64 `json:"withheld"`        // replies to probes on a forbidden or blocked path
}

// Prober probes the candidates of every peer, and selects and monitors its path. Make one with New; it
// works while Run does. All methods are safe for concurrent use.
type Prober struct {
	cfg     Config
	log     *slog.Logger
	created time.Time

	wake chan struct{} // capacity 1: something is due earlier than planned

	mu                 sync.Mutex // guards the fields below; never held over sends and callbacks
	peers              map[trust.GatewayID]*peer
	relays             map[trust.GatewayID]bool
	leaves             map[trust.GatewayID]bool
	tlsPaths           map[trust.GatewayID][]via.Path // to relays, over TLS
	rules              map[string]Rule                // by Rule.To
	watchedWhileBusy   []*peer
	lastUsed           time.Time // the last reported packet to any peer
	watched            map[trust.GatewayID]bool
	timers             queue[*peer]    // the same, by the moment at which they want attention
	checklist          queue[*address] // unproven addresses that are due and wait for the budget
	sweep              sweep
	reflector          reflector
	lastNeighbourProbe time.Time // when the neighbours were probed last
	nextRound          time.Time // of the next round
	checklistGrew      bool      // an address began to wait since the last round
	outstanding        map[[16]byte]*pendingProbe
	sent               []*pendingProbe // oldest first, until they expire
	limits             limits
	lastPruned         time.Time
	events             []func() // callbacks to be called by Run
	counters           Counters
	rounds             uint64 // of Run
}

// attempt is a probe in flight.
type pendingProbe struct {
	challenge     [16]byte
	peer          *peer
	to            *address
	size          int
	sent          time.Time
	uses          uint64 // of the peer, before it
	countsForLoss bool   // its loss counts
	purpose       purpose
	answered      *bool // of a sample
}

// purpose is what a probe is for. Only a plain one validates a path or shows that it is alive.
type purpose uint8

const (
	plainProbe      purpose = iota
	comparisonProbe         // of a comparison
	framedHandshake
	framedData
)

// New makes a Prober. Nothing happens before Run.
func New(cfg Config) *Prober {
	p := &Prober{
		cfg: cfg, log: cfg.Logger, created: time.Now(),
		wake:        make(chan struct{}, 1),
		peers:       make(map[trust.GatewayID]*peer),
		relays:      make(map[trust.GatewayID]bool),
		leaves:      make(map[trust.GatewayID]bool),
		tlsPaths:    make(map[trust.GatewayID][]via.Path),
		outstanding: make(map[[16]byte]*pendingProbe),
		limits:      newLimits(cfg.Budget),
	}
	if p.log == nil {
		p.log = slog.New(slog.DiscardHandler)
	}
	return p
}

// SetPeer sets the candidates of a peer: all of them, each time. Addresses that stay keep their state,
// and a validated one that is no longer named is kept while it answers. At most 16 are kept, those of
// lower Source first.
func (p *Prober) SetPeer(id trust.GatewayID, candidates []Candidate) {
	p.mu.Lock()
	now := time.Now()
	pe := p.peerOrNew(id, now)
	pe.setCandidates(p.filterCandidates(candidates), now)
	p.publish(pe)
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
	p.mu.Unlock()
}

func (p *Prober) peerOrNew(id trust.GatewayID, now time.Time) *peer {
	pe := p.peers[id]
	if pe == nil {
		pe = &peer{id: id, prober: p, downSince: now, watch: watch{requested: p.watched[id]}}
		p.peers[id] = pe
		pe.searchRelays(now) // also if it has no address that may be asked
	}
	return pe
}

// update chooses the path of a peer again, reports a change and plans the next probes.
func (p *Prober) update(pe *peer, now time.Time) {
	pe.updatePath(now)
	p.publish(pe)
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
}

// accepted returns the candidates that may be asked, best first, without
// duplicates and not more than we keep.
func (p *Prober) filterCandidates(candidates []Candidate) []Candidate {
	sorted := slices.Clone(candidates)
	slices.SortStableFunc(sorted, func(a, b Candidate) int { return cmp.Compare(a.Source, b.Source) })
	var out []Candidate
	for _, c := range sorted {
		switch {
		case !p.allowed(c):
			p.counters.RefusedAddress++
		case slices.ContainsFunc(out, func(o Candidate) bool { return o.Via == c.Via }):
		case len(out) == maxAddresses:
			p.counters.TooMany++
		default:
			out = append(out, c)
		}
	}
	return out
}

func (p *Prober) allowed(c Candidate) bool {
	return c.probeable(p.cfg.Loopback) && (p.cfg.Allowed == nil || c.Source >= Relayed || p.cfg.Allowed(c))
}

// RemovePeer forgets a peer. Its path is gone.
func (p *Prober) RemovePeer(id trust.GatewayID) {
	p.mu.Lock()
	if pe := p.peers[id]; pe != nil {
		delete(p.peers, id)
		delete(p.leaves, id)
		delete(p.tlsPaths, id)
		p.timers.remove(pe)
		for _, a := range pe.addresses {
			p.checklist.remove(a)
		}
		pe.removed = true
		pe.setPath(nil, time.Now())
		p.failPathsThrough(pe, time.Now())
		p.publish(pe)
		p.wakeUpIfNeeded()
	}
	p.mu.Unlock()
}

// ProbeAll probes a peer now at all its validated addresses, and once more at those others whose last try
// is long enough ago. Call it when something may have changed.
func (p *Prober) ProbeAll(id trust.GatewayID) {
	p.mu.Lock()
	if pe := p.peers[id]; pe != nil {
		now := time.Now()
		pe.probeSoon(now, p.limits.budget.KickPause)
		p.schedule(pe, now)
		p.wakeUpIfNeeded()
	}
	p.mu.Unlock()
}

// OnProbe records an authenticated probe of a peer with the given boot ID. A peer that does not answer
// is probed, once a second at most, at its current, former and announced addresses, never at the
// source of the probe, which may be a replay. The first of these probes is subject only to the limits
// of the peer and of the address, so that a gateway that has joined a large mesh reaches each peer as
// soon as that knows it. A peer that answers and seems to have restarted is probed to confirm that:
// only its reply proves it.
func (p *Prober) OnProbe(id trust.GatewayID, boot trust.BootID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe == nil || pe.watch.alive && boot == pe.boot {
		return
	}
	now := time.Now()
	if now.Sub(pe.lastTriggered) < repeatFor && (pe.triggeredByRestart || !pe.watch.alive) { // a restart may follow the first contact at once
		return
	}
	pe.lastTriggered = now
	pe.triggeredByRestart = pe.watch.alive
	if pe.watch.alive {
		pe.probeAfterRestart(now, p.limits.budget.KickPause)
	} else {
		pe.probeRepeatedly(now, p.limits.budget.KickPause)
		pe.restartChecks(now, triggeredCheckDelay)
	}
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
}

// ProbeCurrent probes the current path of a peer that answers now, ahead of its turn, which in a large mesh may
// be 25 s away.
func (p *Prober) ProbeCurrent(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.probeNow(p.peers[id], time.Now())
}

func (p *Prober) probeNow(pe *peer, now time.Time) {
	if pe != nil && pe.path != nil && pe.path.alive() && pe.path.burstLeft == 0 {
		pe.path.due = earliest(pe.path.due, now)
		p.schedule(pe, now)
		p.wakeUpIfNeeded()
	}
}

// Reply takes an authenticated probe reply of peer and reports whether it is valid: its challenge must
// be outstanding, for this peer and at most five seconds old. It validates the address that the
// challenge was sent to, because only a host there could know it. The source of the reply proves
// nothing, and a multihomed host may answer from another address. It does not block.
func (p *Prober) Reply(from via.Path, id trust.GatewayID, challenge [16]byte, boot trust.BootID, observed netip.AddrPort) bool {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	probe := p.outstanding[challenge]
	switch {
	case probe == nil || now.Sub(probe.sent) > challengeLifetime || probe.peer.removed || probe.to.removed:
		p.counters.Unknown++
		return false
	case probe.peer.id != id:
		p.counters.WrongPeer++
		return false
	}
	if probe.to.via != from {
		p.counters.OtherSource++
	}
	delete(p.outstanding, challenge)
	p.counters.Replies++
	pe := probe.peer
	switch probe.purpose {
	case comparisonProbe:
		*probe.answered = true
		probe.to.updateMinRTT(now.Sub(probe.sent))
		return true
	case framedHandshake, framedData:
		probe.to.onFramedReply(probe, now)
		p.update(pe, now)
		return true
	case plainProbe:
	}
	if pe.learnBoot(boot, probe.sent) {
		p.queueEvent(func() { callIfSet(p.cfg.OnBoot, id, boot) })
	}
	p.recordReflexive(probe, observed, now)
	pe.endRevalidation(probe)
	pe.recordReply(probe, now)
	callIfSet(p.cfg.Measured, probe.to.via, probe.to.rtt)
	pe.updatePath(now)
	p.probeReflector(probe)
	p.publish(pe)
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
	if p.untilNext(now) > 2*minReplyTimeout { // the process is awake now, and need not wake up for the timeout of this reply
		p.wakeUp()
	}
	return true
}

func callIfSet[A, B any](f func(A, B), a A, b B) {
	if f != nil {
		f(a, b)
	}
}

// event queues a callback for Run.
func (p *Prober) queueEvent(f func()) { p.events = append(p.events, f) }

// publish queues OnChange if what it last said about pe is no longer so.
func (p *Prober) publish(pe *peer) {
	path, ok := pe.current()
	report := reportedPath{via: path.Via, alive: path.Alive, steady: path.Steady, duplicate: path.Duplicate || path.SeesDuplicate, mtu: path.MTU, ok: ok, leg: path.Leg, defect: path.Defect, avoided: path.Avoided}
	if report == pe.lastReported {
		return
	}
	pe.lastReported = report
	p.queueEvent(func() {
		p.log.Debug("path changed", "peer", pe.id.Short(), "endpoint", path.Via, "rtt", path.RTT, "alive", path.Alive)
		if p.cfg.OnChange != nil {
			p.cfg.OnChange(pe.id, path, ok)
		}
	})
}

// Path returns the path of a peer; false if there is none.
func (p *Prober) Path(id trust.GatewayID) (Path, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe == nil {
		return Path{}, false
	}
	return pe.current()
}

// Interval is the longest pause between two probes of the path of a peer. Those
// that know as many gateways ask as often.
func (p *Prober) Interval(id trust.GatewayID) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil {
		return pe.idleInterval()
	}
	return p.pathInterval()
}

// Address is what is known about one address of a peer. A copy.
type Address struct {
	Candidate
	Proven bool // it answered
	InUse  bool // it is the path
	Alive  bool
	RTT    time.Duration
	Loss   float64
	Tries  int // while it was not validated
	Defect Defect
	Relay  trust.GatewayID // the zero ID: none
}

// Addresses returns what is known about every address of a peer, in the order
// in which they came.
func (p *Prober) Addresses(id trust.GatewayID) []Address {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe == nil {
		return nil
	}
	var out []Address
	for _, a := range pe.addresses {
		out = append(out, Address{
			Candidate: Candidate{Via: a.via, Source: a.source},
			Proven:    a.validated, InUse: a == pe.path, Alive: a.alive(), RTT: a.rtt, Loss: a.loss, Tries: a.tries,
			Defect: a.defect(), Relay: a.relayID(),
		})
	}
	return out
}

// Counters returns the totals so far.
func (p *Prober) Counters() Counters {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.counters
}
