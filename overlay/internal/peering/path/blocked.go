package path

import (
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// A firewall may drop WireGuard packets and pass probes. Package health notices that from the counters
// of the device, and calls Suspect and then Block.
//
// A suspect path is tested with framed probes, which have the header and length of a WireGuard
// handshake initiation or transport message. If they are lost while plain probes are answered, the path
// is blocked, within seconds. The same test keeps traffic off the other UDP paths that the filter
// covers, and shows when the filter is gone without risking any traffic.

const (
	// testReplies is how many plain probes are answered before a test fails. At 25 % loss in each
	// direction, eight framed probes in a row are lost by chance once in 700 tests.
	testReplies = 9
	// retestPause is the least pause between tests of a blocked path.
	retestInterval = 4 * time.Second

	// testedHold is the hold-down of a path that failed the test, and untestedHold that of one which only
	// traffic shows to be blocked: trying it again may interrupt traffic.
	testedHoldDown   = 15 * time.Second
	untestedHoldDown = 2 * time.Minute
	// unblockAfter is how long both ends take to leave a blocked path. Packets that arrive before may
	// have taken another one.
	unblockAfter = 10 * time.Second
)

// framedTest is the test of one address with framed probes. Guarded by Prober.mu.
type framedTest struct {
	running                     bool // the address is not blocked, and the test is undecided
	failed                      bool
	handshakePassed, dataPassed bool // such a probe was answered
	plainReplies                int  // to plain probes
	lastSent                    time.Time
}

// testable reports whether framed probes can be sent to an address. On other paths a filter does not
// see WireGuard's header.
func (a *address) testable() bool {
	return a.kind() <= kindSecondPort && a.peer.traits.ReportsDefects && a.peer.prober.cfg.SendFramed != nil
}

// Suspect probes the path of a peer from which WireGuard packets are overdue, and tests it.
func (p *Prober) Suspect(id trust.GatewayID) {
	p.withLivePath(id, func(a *address, now time.Time) {
		a.beginTest(now)
		p.probeNow(a.peer, now)
	})
}

// Block reports that WireGuard packets do not pass on the path of a peer. It extends the hold-down of
// a path that is blocked already.
func (p *Prober) Block(id trust.GatewayID) {
	p.withLivePath(id, func(a *address, now time.Time) {
		if a.localDefect == Blocked {
			a.holdDownUntil = now.Add(a.holdDown)
			return
		}
		a.test = framedTest{}
		a.block(untestedHoldDown, now)
	})
}

// Unblock reports that WireGuard packets pass again on the path of a peer.
func (p *Prober) Unblock(id trust.GatewayID) {
	p.withLivePath(id, func(a *address, now time.Time) {
		if a.localDefect == Blocked && !a.test.failed && now.Sub(a.defectChanged) >= unblockAfter {
			a.clearDefect(now)
		}
	})
}

// withLivePath calls f with the path of a peer if that answers, and acts on what f has changed.
func (p *Prober) withLivePath(id trust.GatewayID, f func(*address, time.Time)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil && pe.path != nil && pe.path.alive() {
		now := time.Now()
		f(pe.path, now)
		p.update(pe, now)
	}
}

func (a *address) beginTest(now time.Time) {
	if a.testable() && !a.test.running && a.localDefect != Blocked {
		a.test = framedTest{running: true}
		if a.validated && a.burstLeft == 0 {
			a.due = earliest(a.due, now)
		}
	}
}

func (a *address) block(holdDown time.Duration, now time.Time) {
	a.peer.prober.counters.Blocked++
	a.setDefect(Blocked, holdDown, now)
	a.peer.onBlocked(a, now)
}

// foundBlocked looks for alternatives to an address that either end has found blocked.
func (pe *peer) onBlocked(blocked *address, now time.Time) {
	if blocked != pe.path {
		return
	}
	for _, a := range pe.addresses {
		if a != blocked {
			a.beginTest(now)
		}
	}
	pe.relaySearch = relaySearch{}
	pe.probeAroundFilter(0, now)
}

// filtered reports whether a path to the peer is blocked.
func (pe *peer) hasBlockedPath() bool {
	return slices.ContainsFunc(pe.addresses, func(a *address) bool { return a.defect() == Blocked && a.alive() })
}

// probeAroundFilter probes a peer whose path is blocked from a second source port, and over TLS.
func (pe *peer) probeAroundFilter(failedSearches int, now time.Time) {
	a := pe.path
	p := pe.prober
	if a == nil || a.defect() != Blocked {
		return
	}
	if a.kind() == kindDirect && a.testable() && p.cfg.SecondPort != nil {
		if second := p.cfg.SecondPort(pe.id, a.via.Addr()); second.IsValid() {
			pe.probeVia(second, nil, failedSearches, now)
		}
	}
	for _, tls := range p.tlsPaths[pe.id] {
		pe.probeVia(tls, nil, failedSearches, now)
	}
}

// framedProbes returns those that accompany a plain probe to an address.
func (a *address) framedProbes(now time.Time) []*pendingProbe {
	t := &a.test
	if a.dead {
		return nil
	}
	if !t.running {
		if a.localDefect != Blocked || !a.testable() || now.Before(a.holdDownUntil) || now.Sub(t.lastSent) < retestInterval {
			return nil
		}
		t.handshakePassed = false
		t.dataPassed = false
	}
	t.lastSent = now
	return []*pendingProbe{
		{peer: a.peer, to: a, size: probeSize, purpose: framedHandshake},
		{peer: a.peer, to: a, size: probeSize, purpose: framedData},
	}
}

// framedAnswered notes the reply to a framed probe.
func (a *address) onFramedReply(probe *pendingProbe, now time.Time) {
	t := &a.test
	t.handshakePassed = t.handshakePassed || probe.purpose == framedHandshake
	t.dataPassed = t.dataPassed || probe.purpose == framedData
	if !t.handshakePassed || !t.dataPassed {
		return
	}
	t.running = false
	t.failed = false
	if a.localDefect == Blocked && !now.Before(a.holdDownUntil) {
		a.clearDefect(now)
	}
}

// plainAnswered notes the reply to a plain probe.
func (a *address) onPlainReply(now time.Time) {
	t := &a.test
	switch {
	case t.running:
		t.plainReplies++
		if t.plainReplies >= testReplies {
			*t = framedTest{failed: true}
			a.block(testedHoldDown, now)
		}
	case a.localDefect == Blocked && !a.testable() && !now.Before(a.holdDownUntil):
		a.clearDefect(now)
	}
}
