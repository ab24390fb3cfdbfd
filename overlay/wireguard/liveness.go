package wireguard

import "time"

// Timers of dead peer detection. WireGuard itself has no such detection, because an idle peer is silent. The Endpoint
// therefore probes a silent peer with a handshake initiation, which a peer answers regardless of its settings. A peer
// that does not answer is down.
const (
	// probeAfter is the silence after which a peer is probed. It is longer than the keepalive interval of 25 s that wg(8)
	// recommends for peers behind NAT.
	probeAfter = 30 * time.Second
	// probePause is the pause between two probes. It is longer than RekeyTimeout, the minimum time between two handshakes
	// (5 s; section 6.1 of the WireGuard paper).
	probePause = 8 * time.Second
	// downAfter is the silence after which a peer is down. OpenVPN routers have the same timeout.
	downAfter = time.Minute
)

// liveness tracks whether a peer is up. The zero value is a peer from which no packet has arrived.
type liveness struct {
	rx     uint64    // the authenticated bytes from the peer, as of the last update
	heard  time.Time // when rx last changed
	probed time.Time // when update last requested a probe
	since  time.Time // when up last changed
	up     bool
}

// update takes the device's count of authenticated bytes from the peer. It reports whether the peer went up or down,
// and whether the caller should probe the peer now.
func (p *liveness) update(rx uint64, now time.Time) (changed, probe bool) {
	if rx != p.rx {
		p.rx, p.heard = rx, now
	}
	up := !p.heard.IsZero() && now.Sub(p.heard) < downAfter
	changed = up != p.up
	if changed {
		p.up, p.since = up, now
	}
	probe = up && now.Sub(p.heard) >= probeAfter && now.Sub(p.probed) >= probePause
	if probe {
		p.probed = now
	}
	return changed, probe
}
