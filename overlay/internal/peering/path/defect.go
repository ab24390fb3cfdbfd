package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// Defect is what is wrong with a path that answers probes. A path with a defect is used only if there
// is none without. Each gateway reports the defects that it found in its probe replies, so that both
// ends leave a path and return to it together. The values are those of docs/dev/protocol.md, section 3.
type Defect uint8

// The defects, in ascending severity.
const (
	NoDefect Defect = iota
	Slow            // much higher latency than a path of a worse kind; see comparison.go
	Lossy           // much more loss than another path; see comparison.go
	Blocked         // WireGuard packets do not pass; see blocked.go
)

// duplicateFlag is added to the defect in a reply while two machines answer with the identity of its receiver. Neither
// machine can see that. Release 0.3.0 ignores a report with this flag.
const duplicateFlag Defect = 0x80

const (
	// The hold-down of a defect doubles, up to longestDefectHold, if it returns within defectMemory.
	maxDefectHoldDown = time.Hour
	defectFlapWindow  = 30 * time.Minute

	// withholdFor is how long the probes of an older peer get no reply on a blocked path for which this
	// gateway has no alternative. The peer finds the path dead within 8 s, and may have one: TLS.
	withholdFor = 15 * time.Second
)

// defects are those of one address. Guarded by Prober.mu.
type defects struct {
	localDefect, remoteDefect Defect        // found by this gateway; reported by the peer
	defectChanged             time.Time     // when own changed last
	holdDownUntil             time.Time     // own is not cleared before
	holdDown                  time.Duration // the last hold-down
}

func (a *address) defect() Defect { return max(a.localDefect, a.remoteDefect) }

// grade ranks a path before its kind does. Less is better.
func (a *address) penalty() int {
	switch {
	case a.test.running && a != a.peer.path:
		return 4
	case a.defect() == Blocked:
		return 3
	case a.throughMetered():
		return 2
	case a.defect() != NoDefect:
		return 1
	}
	return 0
}

// mark gives an address a defect for at least hold.
func (a *address) setDefect(d Defect, holdDown time.Duration, now time.Time) {
	if a.localDefect == NoDefect && now.Sub(a.defectChanged) < defectFlapWindow {
		holdDown = max(holdDown, 2*a.holdDown)
	}
	a.localDefect = d
	a.defectChanged = now
	a.holdDown = min(holdDown, maxDefectHoldDown)
	a.holdDownUntil = now.Add(a.holdDown)
}

func (a *address) clearDefect(now time.Time) {
	a.localDefect = NoDefect
	a.defectChanged = now
}

// settled reports whether a peer needs no relays: it has a good path without one.
func (pe *peer) hasGoodDirectPath() bool {
	return pe.direct() && pe.path.defect() == NoDefect && !pe.comparison.running
}

// OnReport takes the defect that a peer reports in the reply to a challenge. Call it before Reply,
// which acts on it.
func (p *Prober) OnReport(id trust.GatewayID, challenge [16]byte, d Defect) {
	p.mu.Lock()
	defer p.mu.Unlock()
	probe := p.outstanding[challenge]
	if probe == nil || probe.peer.id != id || probe.to.removed || d&^duplicateFlag > Blocked {
		return
	}
	probe.peer.watch.peerSeesDuplicate = d&duplicateFlag != 0
	d = d &^ duplicateFlag
	previous := probe.to.defect()
	probe.to.remoteDefect = d
	if d == Blocked && previous != Blocked {
		probe.peer.onBlocked(probe.to, time.Now())
	}
}

// Answer says whether a probe that came over a path gets a reply, and which defect that reports. A
// path that a rule forbids gets none. Neither does a blocked path of a peer that does not understand
// reports, since only that makes it leave the path.
func (p *Prober) Answer(id trust.GatewayID, from via.Path) (d Defect, reply bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe == nil {
		return NoDefect, true
	}
	d, reply = pe.answer(from)
	if !reply {
		p.counters.Withheld++
	} else if !pe.watch.duplicateUntil.IsZero() {
		d |= duplicateFlag
	}
	return d, reply
}

func (pe *peer) answer(from via.Path) (_ Defect, reply bool) {
	a := pe.find(from)
	switch {
	case !pe.permits(from):
	case a == nil && from.IsSecondPort(): // it is about to be closed
		return Slow, true
	case a == nil:
		return NoDefect, true
	case a.localDefect != Blocked, pe.traits.ReportsDefects:
		return a.localDefect, true
	case (a == pe.path || !pe.watch.alive) && time.Since(a.defectChanged) >= withholdFor:
		return a.localDefect, true
	}
	return NoDefect, false
}

// avoided returns the worst defect that keeps traffic off a path which would be preferred otherwise.
func (pe *peer) avoided() (d Defect) {
	for _, a := range pe.addresses {
		preferred := a.kind() < pe.path.kind() || a.kind() == pe.path.kind() && a.defect() > Slow
		if a.alive() && preferred && a.defect() > pe.path.defect() {
			d = max(d, a.defect())
		}
	}
	return d
}
