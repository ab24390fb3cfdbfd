package wgdev

import (
	"net/netip"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// lead makes the endpoints of the kernel those of the proven paths. Where there is no path
// yet, as after a restart, the endpoint of the kernel stays.
func (d *kernel) lead(have []wgtypes.Peer) {
	p := &program{nobody: d.nobody}
	d.endsMu.Lock()
	for _, peer := range have {
		to := kernelEndpoint(d.ends[trust.ExchangeKey(peer.PublicKey)])
		if to != nil && (peer.Endpoint == nil || to.AddrPort() != unmapped(peer)) {
			p.steps = append(p.steps, wgtypes.PeerConfig{PublicKey: peer.PublicKey, UpdateOnly: true, Endpoint: to})
		}
	}
	d.endsMu.Unlock()
	if err := d.carryOut(p); err != nil {
		d.log.Debug("endpoints not updated", "err", err)
	}
}

// tell lets endpoints know that packets went there. The kernel counts bytes alone: all of
// them may have been one packet.
func (d *kernel) tell(have []wgtypes.Peer) {
	sent := make(map[wgtypes.Key]int64, len(have))
	for _, peer := range have {
		sent[peer.PublicKey] = peer.TransmitBytes
		d.endsMu.Lock()
		end, ok := d.ends[trust.ExchangeKey(peer.PublicKey)].(outside)
		d.endsMu.Unlock()
		if more := peer.TransmitBytes - d.sent[peer.PublicKey]; ok && more > 0 {
			end.Sent(int(min(more, maxMTU)))
		}
	}
	d.sent = sent
}

// decide ends doubts: a session that carried something since is good, another one is made
// anew.
func (d *kernel) decide(have []wgtypes.Peer) {
	d.applying.Lock()
	defer d.applying.Unlock()
	for _, peer := range have {
		key := trust.ExchangeKey(peer.PublicKey)
		doubt, in := d.doubts[key]
		if !in {
			continue
		}
		now := statsOf(peer).with(d.before[key])
		switch {
		case now.Rx > doubt.had.Rx, now.LastHandshake.After(doubt.had.LastHandshake):
			delete(d.doubts, key)
		case time.Since(doubt.since) >= doubtTime:
			delete(d.doubts, key)
			d.sessions.want(key, true)
		}
	}
}

// What sessions needs.

func (d *kernel) latest() (func(trust.ExchangeKey) (time.Time, bool), error) {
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

// start makes a peer anew to throw its session away: the kernel has no other way to do
// that for one peer, or to begin a second handshake within 5 s.
func (d *kernel) start(key trust.ExchangeKey, afresh bool) bool {
	if afresh {
		d.renew(key)
	}
	if d.has(key) != nil {
		return false
	}
	p := &program{nobody: d.nobody}
	p.call(wgtypes.Key(key))
	return d.carryOut(p) == nil
}

func (d *kernel) renew(key trust.ExchangeKey) {
	d.applying.Lock()
	defer d.applying.Unlock()
	now := d.table.Load()
	changes := now.renewal(key)
	if len(changes) == 0 {
		return
	}
	for _, peer := range d.look() {
		if trust.ExchangeKey(peer.PublicKey) == key {
			d.before[key] = statsOf(peer).with(d.before[key])
		}
	}
	d.endsMu.Lock()
	end := d.ends[key]
	d.endsMu.Unlock()
	p := &program{nobody: d.nobody, secrets: d.secrets}
	p.add(now, changes, map[trust.GatewayID]conn.Endpoint{changes[0].Peer: end})
	if err := d.carryOut(p); err != nil {
		d.log.Debug("peer not recreated", "err", err)
	}
}

// again and caller are for initiations that somebody sees; the kernel keeps them to itself.
func (d *kernel) again(trust.ExchangeKey)                     {}
func (d *kernel) caller([]byte) (_ trust.ExchangeKey, _ bool) { return trust.ExchangeKey{}, false }

// unmapped is where the kernel sends packets for a peer.
func unmapped(p wgtypes.Peer) netip.AddrPort {
	to := p.Endpoint.AddrPort()
	return netip.AddrPortFrom(to.Addr().Unmap().WithZone(""), to.Port())
}

func (d *kernel) Preshare(id trust.GatewayID, secret [32]byte) error {
	d.applying.Lock()
	defer d.applying.Unlock()
	if d.isClosed() {
		return ErrClosed
	}
	return d.secrets.note(d.table.Load(), id, secret, func(key trust.ExchangeKey, secret [32]byte) error {
		return d.carryOut(&program{steps: []wgtypes.PeerConfig{{PublicKey: wgtypes.Key(key), UpdateOnly: true, PresharedKey: new(wgtypes.Key(secret))}}})
	})
}

func (d *kernel) Rekey(trust.ExchangeKey) {}
