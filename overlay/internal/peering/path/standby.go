package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// A gateway with a standby is watched by that standby, which reports its failure, and by the peers that send it traffic
// (docs/decisions/0009-large-meshes.md).

// WatchWhileBusy replaces the set of peers that are watched while their paths carry packets. Unlike Watch, it costs no
// extra probes on an idle path.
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
		if !pe.watch.busyWithBackup && pe.busy(now) { // The path is busy already, so the watch begins now.
			pe.updatePath(now)
			p.publish(pe)
			p.schedule(pe, now)
		}
	}
	p.wakeUpIfNeeded()
}

// OnStandbyReport handles the report of a standby gateway that the active gateway of its site, id, is down. The path to
// the active gateway is probed at once. An idle or suspect path also stops being steady, so that its routes fail over.
// If the path answers, it becomes steady again after a hold-down.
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
