package path

import (
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// In a large mesh most paths carry nothing. Such a path rests: it is asked for seldom, and in
// between one byte keeps translators and firewalls open. The first packet has it asked at once.
// A gateway that dies is still missed within seconds, by one of the many who ask it seldom, and
// that one tells the others.

const (
	// restAbove is the number of peers up to which no path rests, and restShare the pause
	// between probes of one that does for each peer more: less than a probe a second in all.
	restAbove = 32
	restShare = 1250 * time.Millisecond
	// Peers beyond restTwiceAbove count twice, which makes up for keeping their ways open.
	restTwiceAbove = 400
	// keepTogether is how often ways are kept open: waking up costs more than sending.
	keepTogether = time.Second
	// busyFor is how long a path counts as used after a packet that it was told of, which is
	// the first after each probe.
	busyFor = 2 * pathMost
	// neighbours is how many peers are asked beside a suspect, once in rollCallPause at most.
	neighbours    = 3
	rollCallPause = 5 * time.Second
)

// SetRests says whether the path of a peer may rest. One that does not know of that takes the
// silence for trouble.
func (p *Prover) SetRests(id trust.GatewayID, may bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil {
		pe.mayRest = may
	}
}

// Suspect asks a peer that another gateway misses. Gateways seldom die alone, and of many the last is found
// late by chance: so where paths rest, each also asks those whose IDs follow its own, and together they ask all.
func (p *Prover) Suspect(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	p.askNow(p.peers[id], now)
	if len(p.peers) <= restAbove || now.Sub(p.rollCall) < rollCallPause {
		return
	}
	p.rollCall = now
	for _, pe := range ring(slices.Collect(maps.Values(p.peers)), p.cfg.Self)[:neighbours] {
		p.askNow(pe, now)
	}
}

// Used notes that a packet was sent to a peer.
func (p *Prover) Used(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe == nil {
		return
	}
	now := time.Now()
	was := pe.busy(now)
	pe.used, p.used = now, now
	if was {
		return
	}
	pe.watch.needed = pe.wary || pe.guarded
	for _, a := range pe.addresses {
		if a.proven && a.burst == 0 && (!a.dead || p.large()) {
			a.due = earliest(a.due, a.last.Add(pe.interval(a, now)))
		}
	}
	p.schedule(pe, now)
	p.pokeIfEarlier()
}

func (pe *peer) busy(now time.Time) bool { return now.Sub(pe.used) < busyFor }

// restInterval is the longest pause between probes of the path of a peer.
func (pe *peer) restInterval() time.Duration {
	p := pe.prover
	if !pe.mayRest {
		return p.pathInterval()
	}
	return max(p.pathInterval(), time.Duration(len(p.peers)-restAbove+max(0, len(p.peers)-restTwiceAbove))*restShare)
}

// rested is the pause between probes of an address that has the pause d while packets are sent.
// A connection over TLS ends if it brings nothing, and a relay has to work when it is needed.
func (a *address) rested(d time.Duration, now time.Time) time.Duration {
	if pe := a.peer; !pe.busy(now) && !pe.relayed && !a.way.IsLine() {
		return max(d, pe.restInterval())
	}
	return d
}

// closes is when the way to an address has to be kept open; the zero time: the next probe will do.
func (a *address) closes() time.Time {
	if at := a.kept.Add(pathMost); a.alive() && !a.sought() && a.waiting == nil && at.Before(a.due) {
		return at.Add(-(at.Sub(a.peer.prover.began) % keepTogether))
	}
	return time.Time{}
}

// keepOpen adds the addresses of a peer that it is time to keep open.
func (pe *peer) keepOpen(now time.Time, to []via.Way) []via.Way {
	for _, a := range pe.addresses {
		if at := a.closes(); !at.IsZero() && !at.After(now) {
			a.kept, to = now, append(to, a.way)
		}
	}
	return to
}
