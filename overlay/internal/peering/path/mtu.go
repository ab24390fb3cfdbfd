package path

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// This file implements path MTU discovery with probes, and uses the terms of DPLPMTUD (RFC 8899). A path with a
// small MTU drops longer packets, often without an ICMP error. A path that carries long packets is therefore
// measured with probes that must not be fragmented. The search tries the largest size first, because most paths
// pass that size. If no reply comes, the search tries all smaller sizes at once. While long packets are sent, the
// result is confirmed every few seconds to detect a black hole, however often the traffic pauses.

// mtuSearch is the state of the path MTU discovery for one peer. Prober.mu guards all fields.
type mtuSearch struct {
	path          *address  // the measured path; nil if there is no discovery
	due           time.Time // time of the next step; zero while waiting for a long packet
	lastCompleted time.Time // end of the last search or confirmation
	searchStarted time.Time // when the last search from the largest size began
	probedSize    int       // the size that is tried first (PROBED_SIZE); 0 between confirmations
	allSizes      bool      // probedSize got no reply, so all smaller sizes are probed
	probeCount    int       // tries of the current size or sizes (PROBE_COUNT)
	largestAcked  int       // the largest size that got a reply
}

const (
	// mtuMaxProbes is how often a size is probed before the size counts as too large (MAX_PROBES). With 1 % loss,
	// all three probes are lost by chance once in a million times.
	mtuMaxProbes = 3
	// minMTUProbeTimeout is the minimum time to wait for a reply (PROBE_TIMER). The value is below the minimum of 1
	// s that RFC 8899, section 5.1.1, requires.
	minMTUProbeTimeout = 100 * time.Millisecond
	// mtuConfirmInterval is the interval between confirmations while long packets are sent (CONFIRMATION_TIMER).
	mtuConfirmInterval = 3 * time.Second
	// mtuRaiseInterval is the time after which the largest size is tried again (PMTU_RAISE_TIMER).
	mtuRaiseInterval = 10 * time.Minute
)

// pollLongPackets reports whether long packets, as Config.Long counts them, were sent to the peer since the previous call.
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

// Measure starts path MTU discovery for a peer, unless the discovery is running. Call Measure when a long packet
// was sent to the peer.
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

// startMTUSearch resumes a paused discovery, or starts a search if the selected path is new and carries long
// packets.
func (pe *peer) startMTUSearch(now time.Time) {
	a := pe.path
	m := &pe.mtu
	if a == nil || !a.alive() {
		return
	}
	if a.relay != nil && pe.prober.cfg.MTURelayed == 0 { // The discovery is disabled on relayed paths.
		return
	}
	switch {
	case m.path == a && m.due.IsZero():
		m.due = now
	case m.path != a && (pe.pollLongPackets() || pe.hasBlackHole()):
		*m = mtuSearch{path: a, due: now, searchStarted: now, probedSize: pe.prober.maxProbeSize(a)}
	}
}

// maxProbeSize returns the size with which a search begins (MAX_PLPMTU).
func (p *Prober) maxProbeSize(a *address) int {
	if a.relay != nil {
		return p.cfg.MTURelayed
	}
	return p.cfg.MTUSizes[len(p.cfg.MTUSizes)-1]
}

// recordReply records that the size of a probe has passed. The reply to any long probe shows that the address is no
// black hole (blackhole.go).
func (m *mtuSearch) recordReply(probe *pendingProbe, now time.Time) {
	if probe.size > controlSize {
		probe.to.blackHole = blackHole{}
	}
	if probe.to != m.path || m.probedSize == 0 { // No search or confirmation is running on this address.
		return
	}
	m.largestAcked = max(m.largestAcked, probe.size)
	if m.largestAcked >= m.probedSize { // No larger size is probed, so the search can end at once.
		m.due = now
	}
}

// mtuDeadline returns when the next step of the discovery is due, or the zero time if no step is scheduled.
func (pe *peer) mtuDeadline() time.Time {
	if pe.mtu.path == nil {
		return time.Time{}
	}
	return pe.mtu.due
}

// mtuProbes advances the path MTU discovery of a peer, and returns the probes that are due.
func (p *Prober) mtuProbes(pe *peer, now time.Time) []*pendingProbe {
	m := &pe.mtu
	switch {
	case m.path == nil || m.due.IsZero() || m.due.After(now):
		return nil
	case m.path != pe.path || !m.path.alive(): // The measured path is no longer in use.
		*m = mtuSearch{}
		return nil
	case m.probedSize == 0: // The pause between two confirmations is over.
		if !pe.confirmMTU(now) {
			return nil
		}
	// The search is over: probedSize has passed, or the smaller sizes have had all their tries.
	case m.largestAcked >= m.probedSize, m.allSizes && m.probeCount == mtuMaxProbes:
		p.completeMTUSearch(pe, now)
		return nil
	case m.probeCount == mtuMaxProbes: // probedSize is too large, so the search tries all smaller sizes.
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
	if m.largestAcked == 0 { // The short probe tells a black hole from an outage.
		out = append(out, &pendingProbe{peer: pe, to: m.path, size: controlSize})
	}
	return out
}

// completeMTUSearch stores the largest acknowledged size as the path MTU, and schedules the next confirmation.
func (p *Prober) completeMTUSearch(pe *peer, now time.Time) {
	m := &pe.mtu
	onlyShortPassed := m.largestAcked == controlSize
	if m.largestAcked > controlSize && m.path.mtu != m.largestAcked {
		m.path.mtu = m.largestAcked
		p.publish(pe)
	}
	*m = mtuSearch{path: m.path, due: now.Add(mtuConfirmInterval), lastCompleted: now, searchStarted: m.searchStarted}
	if onlyShortPassed {
		p.recordFailedSearch(pe, now)
	}
}

// confirmMTU starts a confirmation if long packets were sent since the last confirmation, and reports whether a
// confirmation has started.
func (pe *peer) confirmMTU(now time.Time) bool {
	m := &pe.mtu
	switch {
	case pe.metered() && !pe.isActive(now) && now.Sub(m.lastCompleted) < minMeteredInterval:
		// A metered path with little traffic gets at most one confirmation in minMeteredInterval.
		m.due = now.Add(mtuConfirmInterval)
	case !pe.pollLongPackets(): // The discovery pauses until the next long packet.
		m.due = time.Time{}
	case m.path.mtu == 0 || now.Sub(m.searchStarted) >= mtuRaiseInterval: // The MTU is unknown, or may have grown.
		m.searchStarted = now
		m.probedSize = pe.prober.maxProbeSize(m.path)
	default: // The known MTU is confirmed.
		m.probedSize = m.path.mtu
	}
	return m.probedSize > 0
}
