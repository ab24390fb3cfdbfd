package wgdev

import (
	"io"
	"net/netip"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgfast"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// fast is the Driver over package wgfast, the project's own WireGuard implementation. Driver documents the methods.
type fast struct {
	dev      *wgfast.Device
	bind     conn.Bind
	endpoint func(trust.GatewayID) string
}

func newFast(c Config, t tun.Device, bind conn.Bind) (Driver, error) {
	log := newLogger(c.Logger)
	dev, err := wgfast.New(wgfast.Config{
		Interface: t, Bind: bind, Compact: c.Kind == meshtypes.DeviceNetstack && c.ShortBuffers, Private: wgfast.Key(c.PrivateKey.Bytes()),
		Offload: c.Offload, Egress: c.Egress, NoRoute: c.NoRoute, Now: c.Now, AES: c.AES, Slack: c.Control.Slack,
		OnInitiation: c.onInitiation,
		OnError:      func(what string, err error) { log.Errorf("%s: %v", what, err) },
	})
	if err != nil {
		return nil, err
	}
	return &fast{dev, bind, c.EndpointText}, nil
}

func (f *fast) Up() error               { return f.dev.Up() }
func (f *fast) Close()                  { _ = f.dev.Close() } // guardedTUN keeps the error
func (f *fast) divert(t *takeFunc)      { f.dev.Divert(t) }
func (f *fast) sender() func([][]byte)  { return f.dev.Sender() }
func (f *fast) write(w io.Writer) error { return f.dev.WriteState(w) }

func (f *fast) Set(changes engine.Changes) error {
	return f.dev.Configure(func() error { return f.set(changes) })
}

func (f *fast) set(changes engine.Changes) error {
	for _, c := range changes {
		key := wgfast.Key(c.Key)
		switch c.Op {
		case engine.AddPeer:
			to, err := f.bind.ParseEndpoint(f.endpoint(c.Peer))
			if err != nil {
				return err
			}
			// The zero key means no preshared key. The Device sets that key afterwards, with preshare.
			if err := f.dev.AddPeer(key, wgfast.Key{}, to); err != nil {
				return err
			}
		case engine.RemovePeer:
			f.dev.RemovePeer(key)
		case engine.AddPrefix:
			f.dev.Allow(key, c.Prefix)
		case engine.RemovePrefix:
			f.dev.Disallow(key, c.Prefix)
		}
	}
	return nil
}

func (f *fast) Stats(report func(trust.ExchangeKey, uint64, uint64, time.Time)) error {
	return f.dev.Counters(func(key wgfast.Key, rx, tx uint64, at time.Time) { report(trust.ExchangeKey(key), rx, tx, at) })
}

func (f *fast) LastHandshakes() (func(trust.ExchangeKey) (time.Time, bool), error) {
	return func(key trust.ExchangeKey) (time.Time, bool) { return f.dev.LastHandshake(wgfast.Key(key)) }, nil
}

func (f *fast) states() (map[trust.ExchangeKey]*peerState, error) {
	peers, err := f.dev.Peers()
	if err != nil {
		return nil, err
	}
	out := make(map[trust.ExchangeKey]*peerState, len(peers))
	for _, p := range peers {
		out[trust.ExchangeKey(p.Public)] = &peerState{p.Endpoint, PeerStats{p.Rx, p.Tx, p.Handshake}, p.Allowed}
	}
	return out, nil
}

func (f *fast) Initiate(key trust.ExchangeKey, restart bool) bool {
	if restart {
		return f.dev.Restart(wgfast.Key(key))
	}
	return f.dev.Initiate(wgfast.Key(key))
}

func (f *fast) Rekey(key trust.ExchangeKey) { f.dev.Rekey(wgfast.Key(key)) }

// Share replaces the set of peers that may send from a prefix in addition to its owner. WireGuard normally accepts a
// source address only from the peer to which it also routes that address. Only wgfast can accept further peers, so Share
// does nothing for the other drivers.
func Share(d Device, senders map[netip.Prefix][]trust.ExchangeKey) {
	u, ok := d.(*userspace)
	if !ok {
		return
	}
	if f, ok := u.driver.(*fast); ok {
		keys := make(map[netip.Prefix][]wgfast.Key, len(senders))
		for prefix, list := range senders {
			for _, key := range list {
				keys[prefix] = append(keys[prefix], wgfast.Key(key))
			}
		}
		f.dev.Share(keys)
	}
}

// Drops returns how many packets a device has dropped, by reason. Only wgfast counts them.
func Drops(d Device) map[string]uint64 {
	if u, ok := d.(*userspace); ok {
		if f, ok := u.driver.(*fast); ok {
			return f.dev.Drops()
		}
	}
	return nil
}

func (f *fast) preshare(key trust.ExchangeKey, secret [32]byte) error {
	f.dev.SetPresharedKey(wgfast.Key(key), secret)
	return nil
}
