package wireguard

import "time"

// Dead peer detection. WireGuard has none: an idle peer is silent. So a peer that is silent for a
// while is sent a handshake initiation, which it answers whatever its settings are, and a peer that
// does not answer is down.
const (
	// probeAfter is the silence after which a peer is asked: longer than the keepalive of
	// 25 s that peers behind NAT send, as wg(8) recommends it.
	probeAfter = 30 * time.Second
	// probePause is the pause between questions: longer than RekeyTimeout, the least
	// between two handshakes (5 s; section 6.1 of the WireGuard paper).
	probePause = 8 * time.Second
	// downAfter is the silence after which a peer is gone. OpenVPN routers have the same.
	downAfter = time.Minute
)

// liveness says whether a peer is there. The zero value is one that was never heard.
type liveness struct {
	rx    uint64    // bytes that it has sent, as last seen
	heard time.Time // when that last grew
	asked time.Time
	since time.Time // of up or not
	up    bool
}

// look takes in how many authentic bytes came from a peer, and reports whether it has
// come or gone, and whether it is to be asked.
func (p *liveness) look(rx uint64, now time.Time) (changed, ask bool) {
	if rx != p.rx {
		p.rx, p.heard = rx, now
	}
	up := !p.heard.IsZero() && now.Sub(p.heard) < downAfter
	if changed = up != p.up; changed {
		p.up, p.since = up, now
	}
	if up && now.Sub(p.heard) >= probeAfter && now.Sub(p.asked) >= probePause {
		p.asked, ask = now, true
	}
	return changed, ask
}
