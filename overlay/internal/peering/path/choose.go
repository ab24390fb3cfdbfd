package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// choose picks the path among the addresses that answer, and updates the hold-down state.
func (pe *peer) choose(now time.Time) {
	defer pe.relays(now)
	was, urgent, answered := pe.path, pe.watch.urgent(), pe.watch.alive
	pe.pick(now)
	a := pe.path
	if a != was {
		pe.measure(now)
	}
	pe.noteUse(now)
	pe.resumePostponed(now)
	pe.watch.busy = pe.guarded && pe.watch.needed
	pe.watch.note(a != nil && a.alive(), now)
	switch {
	case answered && !pe.watch.alive:
		pe.away, pe.mtu = now, mtuSearch{} // the path may return with another MTU
	case !answered && pe.watch.alive && now.Sub(pe.away) >= signAfter:
		pe.prober.sweep.sign(pe.id, now)
	}
	if pe.watch.urgent() && (!urgent || a != was) && a.alive() && a.waiting == nil {
		a.due = earliest(a.due, now)
	}
}

// noteUse watches a path or not, as its traffic demands.
func (pe *peer) noteUse(now time.Time) {
	pe.watch.needed = (pe.wary || pe.guarded) && pe.busy(now)
	pe.watch.paused = pe.meteredIdle(now)
}

func (pe *peer) pick(now time.Time) {
	var best *address
	for _, a := range pe.addresses {
		if a.alive() && pe.eligible(a) && (best == nil || a.beats(best)) {
			best = a
		}
	}
	if best == nil || best == pe.path {
		return
	}
	if cur := pe.path; cur != nil && cur.alive() && !better(best, cur) {
		return
	}
	pe.move(best, now)
	pe.tidy()
}

// eligible reports whether a may replace the path. While the path is dead, an
// address that has answered since the trouble began; otherwise one that we know
// well enough to compare.
func (pe *peer) eligible(a *address) bool {
	cur := pe.path
	switch {
	case cur == nil || a == cur:
		return true
	case !cur.alive():
		return !a.last.Before(cur.suspect)
	default:
		return a.samples >= learnSamples
	}
}

// better reports whether a is faster than the path by enough to move, or of a better grade or kind.
func better(a, path *address) bool {
	if a.grade() != path.grade() {
		return a.grade() < path.grade()
	}
	if a.kind() != path.kind() {
		return a.kind() < path.kind()
	}
	gain := path.rtt - a.rtt
	return gain >= betterLeast && float64(gain) >= betterShare*float64(path.rtt)
}

func (a *address) relayID() trust.GatewayID {
	if a.relay == nil {
		return trust.GatewayID{}
	}
	return a.relay.id
}

// current is the path as others see it.
func (pe *peer) current() (Path, bool) {
	a := pe.path
	if a == nil {
		return Path{}, false
	}
	p := Path{Via: a.via, RTT: a.rtt, Proven: a.last, Loss: a.loss, Alive: a.alive(), Steady: pe.watch.steady, MTU: a.mtu}
	p.Watched = pe.watch.on || pe.watch.busy || p.Alive && !p.Steady
	p.IdleDown = !p.Alive && pe.sleeps(time.Now())
	p.Duplicate, p.SeesDuplicate = !pe.watch.twin.IsZero(), pe.watch.twinSeen
	p.Relay, p.Defect, p.Avoided = a.relayID(), a.defect(), pe.avoided()
	if leg := pe.leg(); leg != nil && leg != a {
		p.Leg = leg.via
	}
	return p, true
}
