package wgfast

import "time"

// Restart expires the sessions with a peer and starts a handshake. It reports false for an unknown peer.
func (d *Device) Restart(public Key) bool { return d.withPeer(public, (*Peer).restart) }

// Initiate starts a handshake if there is no session, and sends a keepalive otherwise. It reports false for an
// unknown peer.
func (d *Device) Initiate(public Key) bool { return d.withPeer(public, (*Peer).sendKeepalive) }

// Rekey starts a handshake and keeps the current session meanwhile. It reports false for an unknown peer.
func (d *Device) Rekey(public Key) bool {
	return d.withPeer(public, func(p *Peer) { p.sendInitiation(false) })
}

// LastHandshake returns when the last handshake with a peer completed, or the zero time if none has. It reports false
// for an unknown peer.
func (d *Device) LastHandshake(public Key) (at time.Time, known bool) {
	known = d.withPeer(public, func(p *Peer) { at = p.lastHandshake() })
	return at, known
}

// withPeer calls f if the peer exists, and reports whether the peer exists.
func (d *Device) withPeer(public Key, f func(*Peer)) bool {
	p := d.peer(public)
	if p != nil {
		f(p)
	}
	return p != nil
}

// SetPresharedKey sets the preshared key for future handshakes; existing sessions continue. It reports false for an
// unknown peer.
func (d *Device) SetPresharedKey(public, preshared Key) bool {
	return d.withPeer(public, func(p *Peer) {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.keys.preshared = preshared
	})
}
