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
	of    *address  // nil: nothing is measured
	due   time.Time // zero: it waits for the next long packet
	ended time.Time // the last confirmation
	since time.Time // of the last search from the longest size on
	want  int       // size that is asked for first; 0 between two confirmations
	all   bool      // want is silent: all sizes are asked for
	tries int
	best  int // that was answered
}

const (
	// mtuTries is how often a size is probed before it counts as too long. With 1 % loss, all three
	// are lost by chance once in a million times.
	mtuTries = 3
	// mtuLeast is the least time that an answer is waited for.
	mtuLeast = 100 * time.Millisecond
	// mtuWatch is the pause between measurements while long packets are sent.
	mtuWatch = 3 * time.Second
	// mtuAgain is how long a smaller size stands before the longest is tried again.
	mtuAgain = 10 * time.Minute
)

// sendsLong reports whether long packets were sent to the peer since the last look.
func (pe *peer) sendsLong() bool {
	cfg := &pe.prober.cfg
	if len(cfg.MTUSizes) == 0 || cfg.Long == nil {
		return false
	}
	n := cfg.Long(pe.id)
	more := n != pe.long
	pe.long = n
	return more
}

// Measure has the path of a peer measured unless it is being: a long packet was sent there.
func (p *Prober) Measure(id trust.GatewayID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if pe := p.peers[id]; pe != nil {
		now := time.Now()
		pe.measure(now)
		p.schedule(pe, now)
		p.pokeIfEarlier()
	}
}

// measure begins a measurement if one is worth it.
func (pe *peer) measure(now time.Time) {
	a, m := pe.path, &pe.mtu
	if a == nil || a.relay != nil && pe.prober.cfg.MTURelayed == 0 || !a.alive() {
		return
	}
	switch {
	case m.of == a && m.due.IsZero():
		m.due = now
	case m.of != a && pe.sendsLong():
		*m = mtuSearch{of: a, due: now, since: now, want: pe.prober.longest(a)}
	}
}

// longest is the size that a search begins with.
func (p *Prober) longest(a *address) int {
	if a.relay != nil {
		return p.cfg.MTURelayed
	}
	return p.cfg.MTUSizes[len(p.cfg.MTUSizes)-1]
}

// answered notes that a size passed.
func (m *mtuSearch) answered(at *attempt, now time.Time) {
	if at.at != m.of || m.want == 0 {
		return
	}
	if m.best = max(m.best, at.size); m.best >= m.want {
		m.due = now
	}
}

// mtuWakes is when the measurement wants attention; the zero time: never.
func (pe *peer) mtuWakes() time.Time {
	if pe.mtu.of == nil {
		return time.Time{}
	}
	return pe.mtu.due
}

// mtuProbes are those of the measurement that are due.
func (p *Prober) mtuProbes(pe *peer, now time.Time) []*attempt {
	m := &pe.mtu
	switch {
	case m.of == nil || m.due.IsZero() || m.due.After(now):
		return nil
	case m.of != pe.path || !m.of.alive():
		*m = mtuSearch{}
		return nil
	case m.want == 0:
		if !pe.confirmMTU(now) {
			return nil
		}
	case m.best >= m.want, m.all && m.tries == mtuTries:
		p.concluded(pe, now)
		return nil
	case m.tries == mtuTries:
		m.all, m.tries = true, 0
	}
	m.tries++
	m.due = now.Add(max(mtuLeast, 2*m.of.rtt+4*m.of.jitter))
	if !m.all {
		return []*attempt{{peer: pe, at: m.of, size: m.want}}
	}
	var out []*attempt
	for _, size := range p.cfg.MTUSizes {
		if size > m.best && size < m.want {
			out = append(out, &attempt{peer: pe, at: m.of, size: size})
		}
	}
	return out
}

// concluded takes the result over, and plans its confirmation.
func (p *Prober) concluded(pe *peer, now time.Time) {
	m := &pe.mtu
	if m.best > 0 && m.of.mtu != m.best {
		m.of.mtu = m.best
		p.publish(pe)
	}
	*m = mtuSearch{of: m.of, due: now.Add(mtuWatch), ended: now, since: m.since}
}

// confirmMTU begins a confirmation if long packets were sent since the last one, and reports whether it has.
func (pe *peer) confirmMTU(now time.Time) bool {
	m := &pe.mtu
	switch {
	case pe.metered() && !pe.isActive(now) && now.Sub(m.ended) < meteredLeast:
		m.due = now.Add(mtuWatch)
	case !pe.sendsLong():
		m.due = time.Time{}
	case m.of.mtu == 0 || now.Sub(m.since) >= mtuAgain:
		m.since, m.want = now, pe.prober.longest(m.of)
	default:
		m.want = m.of.mtu
	}
	return m.want > 0
}
