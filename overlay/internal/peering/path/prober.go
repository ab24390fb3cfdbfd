package path

import (
	"cmp"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// probeSize is the length of ordinary probes in bytes (docs/dev/protocol.md,
// section 3).
const probeSize = 128

// Prober probes the candidates of every peer, and selects and monitors each peer's path. A Prober is created with
// New, and sends probes while Run is running. All methods are safe for concurrent use.
//
// Only Run sends probes and calls OnChange, OnBoot and OnObserved. Any other method changes the state under mu, and sets
// the due time of the addresses to probe. The method then calls schedule, which moves the peer in the timer queue, and
// wakeUpIfNeeded, which wakes Run if the new deadline precedes its timer.
type Prober struct {
	cfg     Config
	log     *slog.Logger
	created time.Time

	wake chan struct{} // wakes Run before its timer fires; has capacity 1

	mu sync.Mutex // guards the fields below; never held during a send or a callback

	peers            map[trust.GatewayID]*peer
	relays           map[trust.GatewayID]bool
	leaves           map[trust.GatewayID]bool
	tlsPaths         map[trust.GatewayID][]via.Path // the TLS paths to each relay
	rules            map[string]meshtypes.PathRule  // keyed by PathRule.To
	watchedWhileBusy []*peer                        // set by WatchWhileBusy
	lastUsed         time.Time                      // time of the last reported packet to any peer
	lastActive       time.Time                      // when any peer was last active
	watched          map[trust.GatewayID]bool       // set by Watch

	timers             queue[*peer]    // the peers, ordered by deadline
	checklist          queue[*address] // unvalidated addresses that are due and wait for the budget
	sweep              sweep
	reflector          reflector
	next               *peer         // the cached result of successor; nil after the gateways have changed
	lastNeighbourProbe time.Time     // when OnSuspicion last probed the neighbours
	startingUntil      time.Time     // see noteFirstReply
	nextRound          time.Time     // when the timer of Run fires
	slack              time.Duration // the last result of Config.Control.Slack
	slowPeers          slowPeers
	comparing          []*peer // includes the peers whose comparison is running
	checklistGrew      bool    // an address has entered the checklist since the last round

	outstanding map[[16]byte]*pendingProbe // unanswered probes, keyed by challenge
	sent        []*pendingProbe            // the probes of the last lossTimeout, oldest first
	overdue     []*pendingProbe            // older probes whose reply still counts, oldest first
	limits      limits
	lastPruned  time.Time // when full token buckets were last deleted
	events      []func()  // callbacks that Run has yet to call
	counters    Counters
	rounds      uint64 // number of rounds that Run has made
}

// pendingProbe is a probe whose challenge has not expired.
type pendingProbe struct {
	challenge     [16]byte
	peer          *peer
	to            *address
	size          int
	sent          time.Time
	excusedUntil  time.Time // the probe does not time out before this time; see excuse
	uses          uint64    // value of peer.uses when the probe was sent
	countsForLoss bool      // losing the probe raises address.loss
	purpose       purpose
	answered      *bool // where the reply to a comparison probe is recorded
}

// purpose says why a probe is sent. Only a plain probe validates an address or shows that the address is alive.
type purpose uint8

const (
	plainProbe      purpose = iota // a connectivity check, a liveness probe or an MTU probe
	comparisonProbe                // a probe of a comparison; see comparison.go
	framedHandshake                // looks like a WireGuard handshake initiation; see blocked.go
	framedData                     // looks like a WireGuard transport message
)

// New creates a Prober. The Prober sends nothing until Run is called.
func New(cfg Config) *Prober {
	p := &Prober{
		cfg:         cfg,
		log:         cfg.Logger,
		created:     time.Now(),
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

// SetPeer replaces the candidates of a peer. Addresses that remain keep their state, and a validated address that
// is no longer listed is kept while it answers. At most 16 candidates are accepted, in the order of their Source.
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

// peerOrNew returns the peer with an ID, and adds the peer if it is unknown.
func (p *Prober) peerOrNew(id trust.GatewayID, now time.Time) *peer {
	pe := p.peers[id]
	if pe == nil {
		pe = &peer{id: id, prober: p, downSince: now, watch: watch{requested: p.watched[id]}}
		p.peers[id] = pe
		p.next = nil
		pe.searchRelays(now) // A peer without any candidate needs relays too.
	}
	return pe
}

// update selects the path of a peer again, reports any change and schedules the next probes.
func (p *Prober) update(pe *peer, now time.Time) {
	pe.updatePath(now)
	p.publish(pe)
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
}

// filterCandidates returns at most maxAddresses candidates that may be probed, best first and without duplicates.
func (p *Prober) filterCandidates(candidates []Candidate) []Candidate {
	sorted := slices.Clone(candidates)
	slices.SortStableFunc(sorted, func(a, b Candidate) int { return cmp.Compare(a.Source, b.Source) })
	var out []Candidate
	for _, c := range sorted {
		switch {
		case !p.allowed(c):
			p.counters.RefusedAddress++
		case slices.ContainsFunc(out, func(o Candidate) bool { return o.Via == c.Via }): // The duplicate is dropped.
		case len(out) == maxAddresses:
			p.counters.TooMany++
		default:
			out = append(out, c)
		}
	}
	return out
}

// allowed reports whether a candidate may be probed. Config.Allowed does not apply to fallbacks, which the Prober creates.
func (p *Prober) allowed(c Candidate) bool {
	isFallback := c.Source >= Relayed
	return c.probeable(p.cfg.Loopback) && (p.cfg.Allowed == nil || isFallback || p.cfg.Allowed(c))
}

// RemovePeer forgets a peer and its path.
func (p *Prober) RemovePeer(id trust.GatewayID) {
	p.mu.Lock()
	if pe := p.peers[id]; pe != nil {
		delete(p.peers, id)
		p.next = nil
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

// ProbeAll probes all validated addresses of a peer now, and each unvalidated address whose last try is long enough
// ago. Call ProbeAll when the reachability of the peer may have changed.
func (p *Prober) ProbeAll(id trust.GatewayID) {
	p.mu.Lock()
	if pe := p.peers[id]; pe != nil {
		now := time.Now()
		pe.probeSoon(now, p.limits.budget.MinExtraCheckInterval)
		p.schedule(pe, now)
		p.wakeUpIfNeeded()
	}
	p.mu.Unlock()
}

// ProbeAfresh forgets the outstanding probes of a peer, and probes all its addresses now. The time at which the peer is
// found up or down then depends on no earlier probe, which lets a simulation repeat.
func (p *Prober) ProbeAfresh(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe == nil {
		return
	}
	now := time.Now()
	maps.DeleteFunc(p.outstanding, func(_ [16]byte, probe *pendingProbe) bool { return probe.peer == pe })
	delete(p.limits.peer, id)
	for _, a := range pe.addresses {
		delete(p.limits.dest, a.via.Addr().Addr())
		a.inFlight = nil
		a.suspectSince = time.Time{}
		a.burstLeft = 0
		a.skipsQueue = !a.validated
		a.due = now
	}
	p.schedule(pe, now)
	p.wakeUp()
}

// OnProbe handles an authenticated probe from a peer with the given boot ID, like a triggered check of ICE.
//
// An unreachable peer is probed, at most once a second, at its current, former and announced addresses. OnProbe
// never probes the source of the probe, because the probe may be a replay. The first try is subject only to the
// limits per peer and per address, so a gateway that joins a large mesh reaches each peer as soon as the peer knows
// the gateway.
//
// A reachable peer with a new boot ID is probed too, because only a reply proves a restart.
func (p *Prober) OnProbe(id trust.GatewayID, boot trust.BootID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe == nil || (pe.watch.alive && boot == pe.boot) { // The probe of a reachable peer that has not restarted is no news.
		return
	}
	now := time.Now()
	// A restart may follow the first contact at once, so the first restart is exempt from the rate limit.
	firstRestart := pe.watch.alive && !pe.triggeredByRestart
	if now.Sub(pe.lastTriggered) < repeatFor && !firstRestart {
		return
	}
	pe.lastTriggered = now
	pe.triggeredByRestart = pe.watch.alive
	if pe.watch.alive {
		pe.probeAfterRestart(now, p.limits.budget.MinExtraCheckInterval)
	} else {
		pe.probeRepeatedly(now, p.limits.budget.MinExtraCheckInterval)
		pe.restartChecks(now, triggeredCheckDelay)
	}
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
}

// ProbeCurrent probes the selected path of a reachable peer now. The next regular probe may be minutes away.
func (p *Prober) ProbeCurrent(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.probeNow(p.peers[id], time.Now())
}

// probeNow makes the selected path of a peer due now, if the path is alive and not in a burst. pe may be nil.
func (p *Prober) probeNow(pe *peer, now time.Time) {
	if pe != nil && pe.path != nil && pe.path.alive() && pe.path.burstLeft == 0 {
		pe.path.due = earliest(pe.path.due, now)
		p.schedule(pe, now)
		p.wakeUpIfNeeded()
	}
}

// Reply handles an authenticated probe reply, and reports whether the reply is valid. The challenge must be
// outstanding, must have been sent to this peer, and must be within challengeLifetime. A reply validates the
// address that the challenge was sent to, because only a host at that address could know the challenge. The source
// of the reply proves nothing, and a multihomed host may answer from another address. Reply does not block.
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
	case plainProbe: // The rest of the function handles a plain probe.
	}
	if pe.ignoresReply(probe, boot, now) {
		p.update(pe, now)
		return false
	}
	if pe.learnBoot(boot, probe.sent) {
		p.queueEvent(func() { callIfSet(p.cfg.OnBoot, id, boot) })
	}
	p.recordReflexive(probe, observed, now)
	pe.endRevalidation(probe)
	probe.to.inheritOutage(probe, now)
	p.reportDelay(probe, now)
	pe.recordReply(probe, now)
	callIfSet(p.cfg.Measured, probe.to.via, probe.to.rtt)
	pe.updatePath(now)
	p.probeReflector(probe)
	p.publish(pe)
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
	if p.untilNext(now) > 2*minReplyTimeout {
		// Reset the timer while the process is awake, so that the timeout of the answered probe does not wake it.
		p.wakeUp()
	}
	return true
}

func callIfSet[A, B any](f func(A, B), a A, b B) {
	if f != nil {
		f(a, b)
	}
}

// queueEvent queues a callback for Run.
func (p *Prober) queueEvent(f func()) { p.events = append(p.events, f) }

// publish queues a call of OnChange if the path of a peer has changed since the last call.
func (p *Prober) publish(pe *peer) {
	path, ok := pe.current()
	report := reportedPath{
		via:       path.Via,
		alive:     path.Alive,
		steady:    path.Steady,
		duplicate: path.Duplicate || path.SeesDuplicate,
		mtu:       path.MTU,
		ok:        ok,
		leg:       path.Leg,
		defect:    path.Defect,
		avoided:   path.Avoided,
	}
	if report == pe.lastReported {
		return
	}
	// The rate limit of an IP address grows with the live paths to that address, so the count moves to the new path.
	p.limits.countPath(pe.lastReported, -1)
	p.limits.countPath(report, 1)
	pe.lastReported = report
	p.queueEvent(func() {
		p.log.Debug("path changed", "peer", pe.id.Short(), "endpoint", path.Via, "rtt", path.RTT, "alive", path.Alive)
		if p.cfg.OnChange != nil {
			p.cfg.OnChange(pe.id, path, ok)
		}
	})
}
