package health

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// NoTunnelFlag is a bit of the defect field in a probe reply. A gateway sets the bit while it cannot send WireGuard packets
// to the sender of the probe: it has no live path to that peer, or its device lacks that peer (docs/dev/protocol.md,
// section 3). A reply returns on the path of its probe, so the peer could not detect that one-way fault otherwise.
const NoTunnelFlag = 0x40

// recheckAfter is how long a peer gets to validate its own path and to configure its device. Two overloaded gateways both
// report the flag for long, and each recheck would cause another. So the pause grows with the age of the report.
const (
	recheckAfter    = time.Second
	maxRecheckPause = 10 * time.Second
)

// Tunnel says what keeps packets from passing in both directions, although a peer answers probes.
type Tunnel struct {
	Blocked bool      // WireGuard packets do not pass on the best path
	OneWay  bool      // the peer keeps reporting NoTunnelFlag
	Changed time.Time // when Works last changed; zero if it has not changed since the peer began to answer
}

// Works reports whether no fault is known.
func (t Tunnel) Works() bool { return !t.Blocked && !t.OneWay }

// tunnel is the state of a peer that has, or has had, a fault.
type tunnel struct {
	Tunnel
	firstReport time.Time // the first of the successive replies with NoTunnelFlag
	lastReport  time.Time // the last of those replies
}

// Tunnel returns what is known about the tunnel to a peer that answers probes.
func (m *Monitor) Tunnel(id trust.GatewayID) Tunnel {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.tunnels[id].Tunnel
}

// Replied handles a valid probe reply. noTunnel says that the reply has NoTunnelFlag. The first reply of a peer usually
// has that flag, so Replied sets OneWay only if the flag persists for recheckAfter. A peer with traffic gets another probe
// for that purpose, and an idle peer its regular probe.
func (m *Monitor) Replied(id trust.GatewayID, noTunnel bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	t := m.tunnels[id]
	t.lastReport = time.Now()
	_, used := m.used[id]
	switch {
	case !noTunnel:
		t.firstReport, t.lastReport = time.Time{}, time.Time{}
		t.OneWay = false
		delete(m.rechecks, id)
	case t.firstReport.IsZero():
		t.firstReport = time.Now()
	case time.Since(t.firstReport) >= recheckAfter+m.cfg.Control.Slack():
		t.OneWay = true
	}
	if noTunnel && !t.OneWay && used {
		m.recheckLocked(id)
	}
	m.setTunnelLocked(id, t)
}

// Probed handles a probe from a peer. A peer that has reported NoTunnelFlag may have found a path with that probe,
// so Probed schedules a recheck.
func (m *Monitor) Probed(id trust.GatewayID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.tunnels[id].OneWay {
		m.recheckLocked(id)
	}
}

// followPathLocked updates Tunnel.Blocked from the selected path of a peer. It forgets the state of a peer that is down.
func (m *Monitor) followPathLocked(id trust.GatewayID, p path.Path) {
	if !p.Alive {
		delete(m.tunnels, id)
		return
	}
	t := m.tunnels[id]
	t.Blocked = p.Defect == path.Blocked
	m.setTunnelLocked(id, t)
}

// setTunnelLocked stores the state of a peer, and updates Tunnel.Changed.
func (m *Monitor) setTunnelLocked(id trust.GatewayID, t tunnel) {
	if t.Works() != m.tunnels[id].Works() {
		t.Changed = time.Now()
	}
	if t == (tunnel{}) {
		delete(m.tunnels, id)
	} else {
		m.tunnels[id] = t
	}
}

func (m *Monitor) recheckLocked(id trust.GatewayID) {
	m.rechecks[id] = struct{}{}
	m.recheckDue.Fire()
}

// takeRechecks returns the peers whose recheck is due. The order is fixed, so that a simulation is reproducible from its seed.
func (m *Monitor) takeRechecks() (due []trust.GatewayID) {
	late := m.cfg.Control.Slack() > 0 // Idle peers wait meanwhile.
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range slices.SortedFunc(maps.Keys(m.rechecks), trust.GatewayID.Compare) {
		t := m.tunnels[id]
		_, used := m.used[id]
		pause := min(t.lastReport.Sub(t.firstReport), maxRecheckPause)
		if time.Since(t.lastReport) < pause || late && !used {
			m.recheckDue.Fire()
			continue
		}
		delete(m.rechecks, id)
		due = append(due, id)
	}
	return due
}

// runRechecks probes the peers whose last report may be outdated, until ctx ends.
func (m *Monitor) runRechecks(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-m.recheckDue:
		}
		if !loop.Sleep(ctx, recheckAfter+m.cfg.Control.Slack()) {
			return
		}
		for _, id := range m.takeRechecks() {
			m.cfg.Prober.ProbeCurrent(id)
		}
	}
}
