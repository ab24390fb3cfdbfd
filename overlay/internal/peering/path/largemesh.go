package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// A few probes for each pair are millions in a large mesh. There an idle path is validated once and
// then not probed for a long time, whether it answers or not (docs/decisions/0009-large-meshes.md).
const (
	// Large is the number of peers above which a mesh is large.
	Large = 48
	// sweepMost is how long a sweep may take.
	maxSweepDuration = 3 * time.Second
)

func (p *Prober) large() bool { return p.gateways() > Large }

// sleeps reports whether the path of a peer is idle and unwatched in a large mesh.
func (pe *peer) idleInLargeMesh(now time.Time) bool {
	return pe.prober.large() && pe.mayIdle && !pe.usedAsRelay && !pe.watch.requested && !pe.busy(now)
}

// seekPatience is how long a new peer may be silent before relays are tried. It answers once it
// knows us, which takes the longer the more it has to learn.
func (p *Prober) relaySearchDelay() time.Duration {
	return relaySearchAfter * time.Duration(max(1, p.gateways()/(4*Large)))
}

// WatchWhileBusy names the peers that are watched while their paths carry packets: all of them, each time.
func (p *Prober) WatchWhileBusy(peers []trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Now()
	for _, pe := range p.watchedWhileBusy {
		pe.watchWhileBusy = false
	}
	p.watchedWhileBusy = p.watchedWhileBusy[:0]
	for _, id := range peers {
		pe := p.peers[id]
		if pe == nil {
			continue
		}
		pe.watchWhileBusy = true
		p.watchedWhileBusy = append(p.watchedWhileBusy, pe)
		if !pe.watch.busyWithBackup && pe.busy(now) {
			pe.updatePath(now)
			p.publish(pe)
			p.schedule(pe, now)
		}
	}
	p.wakeUpIfNeeded()
}

// OnStandbyReport takes a standby's report that the active gateway of its site is down. An idle path stops
// being steady at once, and so does one that misses a reply; any other is probed at once. A path that
// answers is steady again after a hold-down.
func (p *Prober) OnStandbyReport(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	pe := p.peers[id]
	if pe == nil || !pe.watchWhileBusy || !pe.watch.steady {
		return
	}
	now := time.Now()
	a := pe.path
	if !pe.busy(now) || !a.suspectSince.IsZero() {
		pe.watch.steady = false
		pe.watch.holdDownUntil = now.Add(minHoldDown)
	}
	if a.inFlight == nil {
		a.due = earliest(a.due, now)
	}
	p.publish(pe)
	p.schedule(pe, now)
	p.wakeUpIfNeeded()
}

// gateways is the number of peers that are not leaves. All gateways have about the same, and so probe at the same rate.
func (p *Prober) gateways() int { return len(p.peers) - len(p.leaves) }
