// Package health checks that WireGuard works on the paths that answer probes.
//
// It reads only what every device reports, including the kernel's: the bytes sent to and received from each peer, and
// the time of the last handshake. WireGuard answers data with a keepalive within 10 s, whatever happens to the inner
// packets, and renews a session in use after 120 s. If the answer or the handshake is overdue, a filter drops WireGuard
// packets or the preshared keys differ (session.go). An idle tunnel shows neither symptom, so each probe reply also says
// whether the peer could send (tunnel.go). The package sleeps while all peers are idle and no tunnel has a fault.
//
// Probes are the small packets with which the prober (package path) tests the paths to a peer, outside WireGuard.
// This package reports its findings to the prober, which then probes a suspect path, and avoids a blocked path.
package health

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const (
	// interval is the pause between two readings of the counters. In a large mesh it grows, up to longestInterval.
	interval        = time.Second
	longestInterval = 3 * time.Second
	// watchFor is how long the counters of a peer are read after the last packet to that peer. The first packet after each
	// probe causes a call of Used, so watchFor exceeds the longest interval between the probes of a path in use.
	watchFor = 30 * time.Second
	// afterOverload is how long missing answers prove nothing after an overload, because the handshakes have backed off.
	afterOverload = 20 * time.Second
)

// allowLargeDatagrams is the fix in the warnings about an MTU black hole. Its size is the smallest of mtu.ProbeSizes,
// plus the headers of IPv6 and UDP.
const allowLargeDatagrams = "let the modems and firewalls between the sites pass UDP packets of at least 1,104 bytes"

// Config has the dependencies of a Monitor.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Registry    peers.Reader
	Revocations Revocations
	Control     *budget.Budget // may be nil
	Device      interface {
		Stats() map[trust.ExchangeKey]wgdev.PeerStats
	} // wgdev.Device
	Prober interface {
		Path(trust.GatewayID) (path.Path, bool)
		ProbeCurrent(trust.GatewayID)
		Active(id trust.GatewayID, rate float64)
		Unanswered(trust.GatewayID)
		Suspect(trust.GatewayID)
		Block(trust.GatewayID)
		Unblock(trust.GatewayID)
	} // path.Prober
	Keys interface{ OnHandshakeFailure(trust.GatewayID) } // psk.Service
}

// Monitor watches the WireGuard sessions of the peers in use. Safe for concurrent use.
type Monitor struct {
	cfg        Config
	wake       loop.Trigger // fires when a peer is used
	recheckDue loop.Trigger // fires when rechecks gets an entry

	mu       sync.Mutex                    // guards the maps and their values; no dependency is called under it
	used     map[trust.GatewayID]time.Time // the time of the last packet to each watched peer
	sessions map[trust.GatewayID]*session
	tunnels  map[trust.GatewayID]tunnel
	seeClone map[trust.GatewayID]struct{} // the peers that report a second machine with the keys of this gateway
	rechecks map[trust.GatewayID]struct{} // the peers that runRechecks probes next

	overloaded time.Time // when check has last seen this gateway overloaded
}

// New returns a Monitor.
func New(cfg Config) *Monitor {
	return &Monitor{
		cfg:        cfg,
		wake:       loop.NewTrigger(),
		recheckDue: loop.NewTrigger(),
		used:       make(map[trust.GatewayID]time.Time),
		sessions:   make(map[trust.GatewayID]*session),
		tunnels:    make(map[trust.GatewayID]tunnel),
		seeClone:   make(map[trust.GatewayID]struct{}),
		rechecks:   make(map[trust.GatewayID]struct{}),
	}
}

// Used reports a WireGuard packet to a peer. It does not block.
func (m *Monitor) Used(id trust.GatewayID) {
	m.mu.Lock()
	m.used[id] = time.Now()
	m.mu.Unlock()
	m.wake.Fire()
}

// Restarted reports that a peer has restarted and lost its session. The answers that are missing so far then do not count.
func (m *Monitor) Restarted(id trust.GatewayID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if s := m.sessions[id]; s != nil {
		s.restartTimers()
	}
}

// PathChanged handles the prober's report of the selected path to a peer. ok is false if the peer has no path.
// It restarts the timers of the session if the path is dead or has moved, and updates the warnings about the peer.
func (m *Monitor) PathChanged(id trust.GatewayID, p path.Path, ok bool) {
	m.mu.Lock()
	switch s := m.sessions[id]; {
	case !ok:
		delete(m.sessions, id)
	case s != nil && (s.path != p.Via || !p.Alive):
		s.restartTimers()
	}
	m.followPathLocked(id, p)
	m.mu.Unlock()
	m.updateWarnings(id, p)
}

// updateWarnings sets or clears the warnings about a blocked path to a peer and about a duplicate identity.
func (m *Monitor) updateWarnings(id trust.GatewayID, p path.Path) {
	text, duplicate, peerDuplicate := "", "", "" // an empty text clears its warning
	switch {
	// Defect is the fault of the selected path. Avoided is the fault of a preferred path that the prober does not use.
	// BlackHole says that the cause is the loss of large datagrams.
	case !p.Alive: // these warnings are only for a peer that answers probes
	case p.Duplicate:
		peerDuplicate = fmt.Sprintf("duplicate identity: two machines answer with the keys of gateway %s, and the second is ignored; "+
			"stop the copy", m.cfg.Registry.NameOf(id))
	case p.SeesDuplicate:
		duplicate = fmt.Sprintf("duplicate identity: gateway %s gets answers from two machines with the keys of this gateway; stop the copy", m.cfg.Registry.NameOf(id))
	case m.cfg.Revocations.Lost(): // this gateway opens no tunnel, and has a warning of its own for that
	case p.BlackHole && p.Defect == path.Blocked:
		text = fmt.Sprintf("large datagrams to gateway %s are dropped, so TCP carries no data, and no other path works; "+
			"fix: "+allowLargeDatagrams, m.cfg.Registry.NameOf(id))
	case p.BlackHole && p.Avoided == path.Blocked:
		text = fmt.Sprintf("the preferred path to gateway %s drops large datagrams, so traffic takes another path; "+
			"fix: "+allowLargeDatagrams, m.cfg.Registry.NameOf(id))
	case p.Defect == path.Blocked:
		text = fmt.Sprintf("WireGuard packets to or from gateway %s do not pass, although probes do, and no other path works; "+
			"fix: allow WireGuard and large datagrams between the sites, or add a relay, with relayTLS if %[1]s is the relay",
			m.cfg.Registry.NameOf(id))
	case p.Avoided == path.Blocked:
		text = fmt.Sprintf("the preferred path to gateway %s drops WireGuard packets, although probes pass, so traffic takes another path; "+
			"fix: allow WireGuard and large datagrams between the sites", m.cfg.Registry.NameOf(id))
	}
	m.cfg.Report.Scope(id.Short()).Warn(check.BlockedPath, text)
	m.cfg.Report.Scope(id.Short()).Warn(check.DuplicateIdentity, duplicate)
	m.cfg.Report.Scope(id.Short()).Warn(check.PeerDuplicate, peerDuplicate)
	m.noteClone(id, duplicate)
}

// noteClone emits an event when the first peer reports a clone of this gateway. An empty warning ends the peer's report.
func (m *Monitor) noteClone(id trust.GatewayID, warning string) {
	m.mu.Lock()
	first := warning != "" && len(m.seeClone) == 0
	m.seeClone[id] = struct{}{}
	if warning == "" {
		delete(m.seeClone, id)
	}
	m.mu.Unlock()
	if first {
		c := m.cfg.Self.Certificate()
		m.cfg.Report.Emit(meshtypes.Event{Kind: meshtypes.EventDuplicate, Gateway: c.Gateway, Site: c.Site, Text: warning})
	}
}

// Run reads the counters of the device while peers are in use, until ctx ends.
func (m *Monitor) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { m.runRechecks(ctx) })
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-m.wake:
		}
		for ids := m.watched(); len(ids) > 0; ids = m.watched() {
			if !loop.Sleep(ctx, min(m.cfg.Registry.Scale(interval), longestInterval)) {
				return nil
			}
			stats := m.cfg.Device.Stats()
			for _, id := range ids {
				m.check(id, stats)
			}
		}
	}
}

// watched returns the peers that were used within watchFor, and forgets the other peers.
func (m *Monitor) watched() (ids []trust.GatewayID) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for id, at := range m.used {
		if time.Since(at) < watchFor {
			ids = append(ids, id)
		} else {
			delete(m.used, id)
		}
	}
	return ids
}

// check evaluates the current counters of a peer, and reports the result to the prober and to the service for preshared keys.
func (m *Monitor) check(id trust.GatewayID, stats map[trust.ExchangeKey]wgdev.PeerStats) {
	r, known := m.cfg.Registry.Get(id)
	p, _ := m.cfg.Prober.Path(id) // without a path, p is not alive
	if !known || !p.Alive || r.Capabilities&record.CarriesData == 0 {
		return // a dead path says nothing about WireGuard, and a peer without CarriesData has no WireGuard device
	}
	st, configured := stats[r.WireGuard]
	if !configured {
		return
	}
	now := time.Now()
	m.mu.Lock()
	s := m.sessions[id]
	if s == nil || s.key != r.WireGuard {
		s = &session{key: r.WireGuard}
		m.sessions[id] = s
	}
	if st.Tx != s.last.Tx {
		m.used[id] = now // the device has sent more, so the peer stays watched
	}
	s.path = p.Via
	if m.cfg.Control.Overloaded() {
		m.overloaded = now
	}
	if now.Sub(m.overloaded) < afterOverload || p.Slow { // the missing answers may wait in the queues of either end
		s.restartTimers()
	}
	v := s.observe(st, now)
	m.mu.Unlock()

	if v.rate > 0 {
		m.cfg.Prober.Active(id, v.rate)
	}
	if v.unanswered {
		m.cfg.Prober.Unanswered(id)
	}
	if v.handshakeFails {
		m.cfg.Keys.OnHandshakeFailure(id)
	}
	switch {
	case v.blocked:
		m.cfg.Prober.Block(id)
	case v.suspect:
		m.cfg.Prober.Suspect(id)
	case v.recovered:
		m.cfg.Prober.Unblock(id)
	}
}
