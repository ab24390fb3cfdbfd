package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Path MTU discovery. A path with a small MTU drops longer packets, often without ICMP. So the path of
// a peer that is sent long packets is measured with probes that must not be fragmented: the longest
// first, which most paths pass, and if that gets no reply, all sizes at once. While long packets are
// sent, the size that passed is confirmed every few seconds, however often they pause.

// mtuSearch is a measurement. Guarded by Prober.mu.
type mtuSearch struct {
	path          *address  // nil: nothing is measured
	due           time.Time // zero: it waits for the next long packet
	lastCompleted time.Time // the last confirmation
	searchStarted time.Time // of the last search from the longest size on
	probedSize    int       // size that is asked for first; 0 between two confirmations
	allSizes      bool      // want is silent: all sizes are asked for
	probeCount    int
	largestAcked  int // that was answered
}

const (
	// mtuTries is how often a size is probed before it counts as too long. With 1 % loss, all three
	// are lost by chance once in a million times.
	mtuMaxProbes = 3
	// mtuLeast is the least time that an answer is waited for.
	minMTUProbeTimeout = 100 * time.Millisecond
	// mtuWatch is the pause between measurements while long packets are sent.
	mtuConfirmInterval = 3 * time.Second
	// mtuAgain is how long a smaller size stands before the longest is tried again.
	mtuRaiseInterval = 10 * time.Minute
)

// sendsLong reports whether long packets were sent to the peer since the last look.
func (pe *peer) pollLongPackets() bool {
	cfg := &pe.prober.cfg
	if len(cfg.MTUSizes) == 0 || cfg.Long == nil {
		return false
	}
	n := cfg.Long(pe.id)
	more := n != pe.longPackets
	pe.longPackets = n
	return more
}

// Measure has the path of a peer measured unless it is being: a long packet was sent there.
func (p *Prober) Measure(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil {
		now := time.Now()
		pe.startMTUSearch(now)
		p.schedule(pe, now)
		p.wakeUpIfNeeded()
	}
}

// measure begins a measurement if one is worth it.
func (pe *peer) startMTUSearch(now time.Time) {
	a := pe.path
	m := &pe.mtu
	if a == nil || a.relay != nil && pe.prober.cfg.MTURelayed == 0 || !a.alive() {
		return
	}
	switch {
	case m.path == a && m.due.IsZero():
		m.due = now
	case m.path != a && pe.pollLongPackets():
		*m = mtuSearch{path: a, due: now, searchStarted: now, probedSize: pe.prober.maxProbeSize(a)}
	}
}

// longest is the size that a search begins with.
func (p *Prober) maxProbeSize(a *address) int {
	if a.relay != nil {
		return p.cfg.MTURelayed
	}
	return p.cfg.MTUSizes[len(p.cfg.MTUSizes)-1]
}

// answered notes that a size passed.
func (m *mtuSearch) recordReply(probe *pendingProbe, now time.Time) {
	if probe.to != m.path || m.probedSize == 0 {
		return
	}
	m.largestAcked = max(m.largestAcked, probe.size)
	if m.largestAcked >= m.probedSize {
		m.due = now
	}
}

// mtuWakes is when the measurement wants attention; the zero time: never.
func (pe *peer) mtuDeadline() time.Time {
	if pe.mtu.path == nil {
		return time.Time{}
	}
	return pe.mtu.due
}

// mtuProbes are those of the measurement that are due.
func (p *Prober) mtuProbes(pe *peer, now time.Time) []*pendingProbe {
	m := &pe.mtu
	switch {
	case m.path == nil || m.due.IsZero() || m.due.After(now):
		return nil
	case m.path != pe.path || !m.path.alive():
		*m = mtuSearch{}
		return nil
	case m.probedSize == 0:
		if !pe.confirmMTU(now) {
			return nil
		}
	case m.largestAcked >= m.probedSize, m.allSizes && m.probeCount == mtuMaxProbes:
		p.completeMTUSearch(pe, now)
		return nil
	case m.probeCount == mtuMaxProbes:
		m.allSizes = true
		m.probeCount = 0
	}
	m.probeCount++
	m.due = now.Add(max(minMTUProbeTimeout, 2*m.path.rtt+4*m.path.rttVar))
	if !m.allSizes {
		return []*pendingProbe{{peer: pe, to: m.path, size: m.probedSize}}
	}
	var out []*pendingProbe
	for _, size := range p.cfg.MTUSizes {
		if size > m.largestAcked && size < m.probedSize {
			out = append(out, &pendingProbe{peer: pe, to: m.path, size: size})
		}
	}
	return out
}

// concluded takes the result over, and plans its confirmation.
func (p *Prober) completeMTUSearch(pe *peer, now time.Time) {
	m := &pe.mtu
	if m.largestAcked > 0 && m.path.mtu != m.largestAcked {
		m.path.mtu = m.largestAcked
		p.publish(pe)
	}
	*m = mtuSearch{path: m.path, due: now.Add(mtuConfirmInterval), lastCompleted: now, searchStarted: m.searchStarted}
}

// confirmMTU begins a confirmation if long packets were sent since the last one, and reports whether it has.
func (pe *peer) confirmMTU(now time.Time) bool {
	m := &pe.mtu
	switch {
	case pe.metered() && !pe.isActive(now) && now.Sub(m.lastCompleted) < minMeteredInterval:
		m.due = now.Add(mtuConfirmInterval)
	case !pe.pollLongPackets():
		m.due = time.Time{}
	case m.path.mtu == 0 || now.Sub(m.searchStarted) >= mtuRaiseInterval:
		m.searchStarted = now
		m.probedSize = pe.prober.maxProbeSize(m.path)
	default:
		m.probedSize = m.path.mtu
	}
	return m.probedSize > 0
}
