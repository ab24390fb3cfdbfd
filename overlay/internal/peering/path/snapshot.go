package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Path is a snapshot of the selected path to a peer.
type Path struct {
	Via       via.Path
	RTT       time.Duration // smoothed
	LatestRTT time.Duration // of the last reply that has not waited out an outage
	Validated time.Time     // time of the last reply
	Loss      float64       // share of probes without reply, smoothed, 0 to 1
	Alive     bool          // the path answers probes
	Steady    bool          // the path is alive and not held down; see Prober.Watch
	MTU       int           // longest UDP payload in bytes that was answered; 0: not measured

	// Watched says that a route fails over if the path is not steady.
	Watched bool
	// Slow says that the peer's answers may wait in a queue, because its latest reply was late, or because it has said so.
	Slow bool
	// IdleDown says that the path does not answer and that this is not urgent: the path is idle and not watched.
	IdleDown bool
	// Duplicate says that two machines with the peer's identity have answered recently. SeesDuplicate says that the
	// peer reports two machines with this gateway's identity.
	Duplicate, SeesDuplicate bool
	// Relay is the gateway that relays the path, or the zero ID if the path is not relayed.
	Relay trust.GatewayID
	// Leg is the unrelayed path that is avoided because of a defect. The leg still carries the packets that the
	// peer relays, and the packets that this gateway relays to the peer. Leg is zero unless Via is relayed.
	Leg via.Path

	Defect  Defect // the defect of this path, which is used for lack of a better path
	Avoided Defect // the defect of a path that would otherwise be preferred

	// BlackHole says that a path to the peer is blocked because it passes none of Config.MTUSizes.
	BlackHole bool
}

// Counters is a snapshot of the totals since New.
type Counters struct {
	Validated      uint64 `json:"proven"`          // probes to validated addresses
	Unvalidated    uint64 `json:"unproven"`        // probes to other addresses
	SendErrors     uint64 `json:"send_errors"`     // probes that could not be sent
	Replies        uint64 `json:"replies"`         // valid replies
	Misses         uint64 `json:"misses"`          // probes to validated addresses that timed out
	Unknown        uint64 `json:"unknown"`         // replies without outstanding challenge: late, replayed or forged
	WrongPeer      uint64 `json:"wrong_peer"`      // replies to a challenge for another peer
	OtherSource    uint64 `json:"other_source"`    // valid replies from another address than was probed
	RefusedAddress uint64 `json:"refused_address"` // candidates that may not be probed
	TooMany        uint64 `json:"too_many"`        // candidates above the limit per peer
	Limited        uint64 `json:"limited"`         // times that a rate limit delayed probes
	Blocked        uint64 `json:"blocked"`         // times that a path passed probes and no WireGuard packets
	Comparisons    uint64 `json:"comparisons"`     // comparisons of the loss and latency of a peer's paths
	Withheld       uint64 `json:"withheld"`        // replies withheld on a forbidden path
}

// Path returns the selected path of a peer, or false if the peer has no path.
func (p *Prober) Path(id trust.GatewayID) (Path, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe == nil {
		return Path{}, false
	}
	return pe.current()
}

// Interval returns the longest interval between two probes of the path of a peer. A peer that knows the same number
// of gateways probes at the same interval.
func (p *Prober) Interval(id trust.GatewayID) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil {
		if pe.path != nil {
			return pe.path.stretched(pe.idleInterval())
		}
		return pe.idleInterval()
	}
	return p.pathInterval()
}

// Address is a snapshot of one address of a peer.
type Address struct {
	Candidate
	Validated bool // the address is validated
	InUse     bool // the address is the selected path
	Alive     bool
	RTT       time.Duration
	Loss      float64
	Tries     int // probes sent while the address is not validated
	Defect    Defect
	Relay     trust.GatewayID // zero if the address is not relayed
}

// Addresses returns the state of every address of a peer, in the order in which the addresses were added.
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
			Validated: a.validated,
			InUse:     a == pe.path,
			Alive:     a.alive(),
			RTT:       a.rtt,
			Loss:      a.loss,
			Tries:     a.checks,
			Defect:    a.defect(),
			Relay:     a.relayID(),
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

func (a *address) relayID() trust.GatewayID {
	if a.relay == nil {
		return trust.GatewayID{}
	}
	return a.relay.id
}

// current returns a snapshot of the selected path, or false if the peer has no path.
func (pe *peer) current() (Path, bool) {
	a := pe.path
	if a == nil {
		return Path{}, false
	}
	p := Path{
		Via:       a.via,
		RTT:       a.rtt,
		LatestRTT: a.recent.latest,
		Validated: a.lastReply,
		Loss:      a.loss,
		Alive:     a.alive(),
		Steady:    pe.watch.steady,
		MTU:       a.mtu,
	}
	heldDown := p.Alive && !p.Steady
	p.Watched = pe.watch.requested || pe.watch.requestedWhileBusy || heldDown
	p.Slow = max(a.recent.lateness(), a.peer.reportedSlack()) > toleratedSpread
	p.IdleDown = !p.Alive && pe.unused(time.Now())
	p.Duplicate = !pe.watch.duplicateUntil.IsZero()
	p.SeesDuplicate = pe.watch.peerSeesDuplicate
	p.Relay = a.relayID()
	p.Defect = a.defect()
	p.Avoided = pe.avoided()
	p.BlackHole = pe.hasBlackHole()
	if leg := pe.leg(); leg != nil && leg != a {
		p.Leg = leg.via
	}
	return p, true
}
