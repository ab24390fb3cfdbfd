package wgdev

import (
	"net/netip"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// The kernel's WireGuard does not use the Bind and reports no events. So kernel.run reads the kernel's peers each second,
// and passes them as the argument have to the next three methods.

// syncEndpoints sets the kernel's endpoints to the validated paths. Without a path, as after a
// restart, the kernel's endpoint stays.
func (d *kernel) syncEndpoints(have []wgtypes.Peer) {
	p := &kernelBatch{dummy: d.dummy}
	d.endpointsMu.Lock()
	for _, peer := range have {
		to := kernelEndpoint(d.endpoints[trust.ExchangeKey(peer.PublicKey)])
		if to != nil && (peer.Endpoint == nil || to.AddrPort() != unmappedEndpoint(peer)) {
			p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: peer.PublicKey, UpdateOnly: true, Endpoint: to})
		}
	}
	d.endpointsMu.Unlock()
	if err := d.configure(p); err != nil {
		d.log.Debug("endpoints not updated", "err", err)
	}
}

// reportSent tells each virtual endpoint whether the kernel has sent to its peer since the last poll. The endpoint wants
// the length of the longest packet, but the kernel counts only bytes. So reportSent passes an upper bound: all new bytes.
func (d *kernel) reportSent(have []wgtypes.Peer) {
	sent := make(map[wgtypes.Key]int64, len(have))
	for _, peer := range have {
		sent[peer.PublicKey] = peer.TransmitBytes
		d.endpointsMu.Lock()
		end, ok := d.endpoints[trust.ExchangeKey(peer.PublicKey)].(externalEndpoint)
		d.endpointsMu.Unlock()
		if more := peer.TransmitBytes - d.sent[peer.PublicKey]; ok && more > 0 {
			end.Sent(int(min(more, maxMTU)))
		}
	}
	d.sent = sent
}

// checkSuspects resolves the sessions that Restart has marked as suspect, because their peer may have lost them. A session
// that has since received data or completed a handshake stays. Any other session is restarted after suspectTime.
func (d *kernel) checkSuspects(have []wgtypes.Peer) {
	d.applying.Lock()
	defer d.applying.Unlock()
	for _, peer := range have {
		key := trust.ExchangeKey(peer.PublicKey)
		suspect, in := d.suspects[key]
		if !in {
			continue
		}
		stats := statsOf(peer).plus(d.before[key]) // d.before has the counts from before the peer was recreated.
		switch {
		case stats.Rx > suspect.stats.Rx, stats.LastHandshake.After(suspect.stats.LastHandshake):
			delete(d.suspects, key)
		case time.Since(suspect.since) >= suspectTime:
			delete(d.suspects, key)
			const restart = true
			d.retrier.request(key, restart)
		}
	}
}

// The next four methods implement handshaker, through which the retrier starts and watches handshakes.

func (d *kernel) lastHandshakes() (func(trust.ExchangeKey) (time.Time, bool), error) {
	have, err := d.client.Device(d.name)
	if err != nil {
		return nil, err
	}
	at := make(map[trust.ExchangeKey]time.Time, len(have.Peers))
	for _, peer := range have.Peers {
		at[trust.ExchangeKey(peer.PublicKey)] = peer.LastHandshakeTime
	}
	return func(key trust.ExchangeKey) (time.Time, bool) {
		last, known := at[key]
		return last, known
	}, nil
}

// initiate starts a handshake by means of a keepalive. With restart, it first recreates the peer. The kernel has no other
// way to discard the session of a single peer, or to send a second handshake within 5 s.
func (d *kernel) initiate(key trust.ExchangeKey, restart bool) bool {
	if restart {
		d.recreate(key)
	}
	if d.checkPeer(key) != nil {
		return false
	}
	p := &kernelBatch{dummy: d.dummy}
	p.keepalive(wgtypes.Key(key))
	return d.configure(p) == nil
}

// recreate removes a peer and adds it again with its prefixes. The kernel's counters then start over, so recreate saves
// them in d.before.
func (d *kernel) recreate(key trust.ExchangeKey) {
	d.applying.Lock()
	defer d.applying.Unlock()
	current := d.table.Load()
	changes := current.recreation(key)
	if len(changes) == 0 { // The peer was removed meanwhile.
		return
	}
	for _, peer := range d.readPeers() {
		if trust.ExchangeKey(peer.PublicKey) == key {
			d.before[key] = statsOf(peer).plus(d.before[key])
		}
	}
	d.endpointsMu.Lock()
	end := d.endpoints[key]
	d.endpointsMu.Unlock()
	p := &kernelBatch{dummy: d.dummy, secrets: d.secrets}
	p.add(current, changes, map[trust.GatewayID]conn.Endpoint{changes[0].Peer: end})
	if err := d.configure(p); err != nil {
		d.log.Debug("peer not recreated", "err", err)
	}
}

// rekey does nothing. It answers incoming initiations, which the kernel does not expose.
func (d *kernel) rekey(trust.ExchangeKey) {}

// unmappedEndpoint returns the kernel's endpoint for a peer, without IPv4 mapping and zone.
func unmappedEndpoint(p wgtypes.Peer) netip.AddrPort {
	to := p.Endpoint.AddrPort()
	return netip.AddrPortFrom(to.Addr().Unmap().WithZone(""), to.Port())
}

func (d *kernel) Preshare(id trust.GatewayID, secret [32]byte) error {
	d.applying.Lock()
	defer d.applying.Unlock()
	if d.isClosed() {
		return ErrClosed
	}
	return d.secrets.update(d.table.Load(), id, secret, func(key trust.ExchangeKey, secret [32]byte) error {
		step := wgtypes.PeerConfig{PublicKey: wgtypes.Key(key), UpdateOnly: true, PresharedKey: new(wgtypes.Key(secret))}
		return d.configure(&kernelBatch{steps: []wgtypes.PeerConfig{step}})
	})
}

// Rekey does nothing, because the kernel cannot be forced to rekey; see Presharer.
func (d *kernel) Rekey(trust.ExchangeKey) {}
