package wgfast

import (
	"bytes"
	"fmt"
	"io"
	"net/netip"
	"time"
)

// PeerState is a snapshot of a peer's configuration and counters.
type PeerState struct {
	Public    Key
	Endpoint  string
	Rx, Tx    uint64    // bytes of messages
	Handshake time.Time // when the last handshake completed; zero if none has
	Allowed   []netip.Prefix
}

// Peers returns all peers, in no particular order. The only error is ErrClosed.
func (d *Device) Peers() ([]PeerState, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return nil, ErrClosed
	}
	allowed := make(map[*Peer][]netip.Prefix)
	for prefix, p := range d.allowedIPs.all() {
		allowed[p] = append(allowed[p], prefix)
	}
	out := make([]PeerState, 0, len(d.peers))
	for key, p := range d.peers {
		out = append(out, PeerState{
			Public:    key,
			Endpoint:  p.endpoint.DstToString(),
			Rx:        p.rx.Load(),
			Tx:        p.tx.Load(),
			Handshake: p.lastHandshake(),
			Allowed:   allowed[p],
		})
	}
	return out, nil
}

// Counters reports the bytes and the last handshake of each peer. Unlike Peers, it does not walk the allowed IPs.
// report must not call the device. The only error is ErrClosed.
func (d *Device) Counters(report func(key Key, rx, tx uint64, handshake time.Time)) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return ErrClosed
	}
	for key, p := range d.peers {
		report(key, p.rx.Load(), p.tx.Load(), p.lastHandshake())
	}
	return nil
}

func (p *Peer) lastHandshake() time.Time {
	if at := p.lastHandshakeNanos.Load(); at != 0 {
		return time.Unix(0, at)
	}
	return time.Time{}
}

// WriteState writes the state as wg(8) reads it, the private key included
// (https://www.wireguard.com/xplatform/#configuration-protocol).
func (d *Device) WriteState(w io.Writer) error {
	peers, err := d.Peers()
	if err != nil {
		return err
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, "private_key=%x\n", d.identity.private.Bytes())
	d.mu.Lock()
	if d.port != 0 {
		fmt.Fprintf(&b, "listen_port=%d\n", d.port)
	}
	d.mu.Unlock()
	for _, p := range peers {
		fmt.Fprintf(&b, "public_key=%x\nprotocol_version=1\nendpoint=%s\n", p.Public, p.Endpoint)
		var sec, nsec int64
		if !p.Handshake.IsZero() {
			sec = p.Handshake.Unix()
			nsec = int64(p.Handshake.Nanosecond())
		}
		fmt.Fprintf(&b, "last_handshake_time_sec=%d\nlast_handshake_time_nsec=%d\n", sec, nsec)
		fmt.Fprintf(&b, "tx_bytes=%d\nrx_bytes=%d\npersistent_keepalive_interval=0\n", p.Tx, p.Rx)
		for _, prefix := range p.Allowed {
			fmt.Fprintf(&b, "allowed_ip=%v\n", prefix)
		}
	}
	_, err = w.Write(b.Bytes())
	return err
}
