package wgdev

import (
	"bytes"
	"fmt"
	"io"
	"time"

	"golang.zx2c4.com/wireguard/conn"
	"golang.zx2c4.com/wireguard/device"
	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// wireguardGo is the Driver over wireguard-go, which is configured and read through UAPI text. Driver documents the methods.
type wireguardGo struct {
	dev      *device.Device
	tun      *interceptTUN
	endpoint func(trust.GatewayID) string
	bubble   bool // the device runs in a testing/synctest bubble
}

func newWireGuardGo(c Config, t tun.Device, bind conn.Bind) (Driver, error) {
	wrapped := newInterceptTUN(t)
	l := &wireguardGo{
		tun:      wrapped,
		dev:      device.NewDevice(wrapped, bind, newLogger(c.Logger)),
		endpoint: c.EndpointText,
		bubble:   c.Bubble,
	}
	l.dev.DisableSomeRoamingForBrokenMobileSemantics() // Peers keep their virtual endpoints.
	if err := l.dev.SetPrivateKey(device.NoisePrivateKey(c.PrivateKey.Bytes())); err != nil {
		l.dev.Close()
		return nil, fmt.Errorf("set private key: %w", err)
	}
	return l, nil
}

func (l *wireguardGo) Up() error               { return l.dev.Up() }
func (l *wireguardGo) Close()                  { l.dev.Close() }
func (l *wireguardGo) divert(t *takeFunc)      { l.tun.take.Store(t) }
func (l *wireguardGo) sender() func([][]byte)  { return l.tun.send }
func (l *wireguardGo) write(w io.Writer) error { return l.dev.IpcGetOperation(w) }

func (l *wireguardGo) Set(changes engine.Changes) error {
	if l.bubble {
		return l.setInBubble(changes)
	}
	if len(changes) == 0 {
		return nil
	}
	return l.dev.IpcSet(render(changes, l.endpoint))
}

// setInBubble is Set in a testing/synctest bubble. wireguard-go gives each peer finalizers, which would use channels of
// the bubble from outside and so end the process. setInBubble makes the changes one by one, and clears the finalizers of
// each new peer (disarm) before a later change can remove that peer.
func (l *wireguardGo) setInBubble(changes engine.Changes) error {
	for _, c := range changes {
		if err := l.dev.IpcSet(render(engine.Changes{c}, l.endpoint)); err != nil {
			return err
		}
		if c.Op != engine.AddPeer {
			continue
		}
		if p := l.dev.LookupPeer(device.NoisePublicKey(c.Key)); p != nil {
			if err := disarm(p); err != nil {
				return err
			}
		}
	}
	return nil
}

func (l *wireguardGo) Stats(report func(trust.ExchangeKey, uint64, uint64, time.Time)) error {
	states, err := l.states()
	for key, s := range states {
		report(key, s.stats.Rx, s.stats.Tx, s.stats.LastHandshake)
	}
	return err
}

func (l *wireguardGo) LastHandshakes() (func(trust.ExchangeKey) (time.Time, bool), error) {
	states, err := l.states()
	return func(key trust.ExchangeKey) (time.Time, bool) {
		if s := states[key]; s != nil {
			return s.stats.LastHandshake, true
		}
		return time.Time{}, false
	}, err
}

func (l *wireguardGo) states() (map[trust.ExchangeKey]*peerState, error) {
	var b bytes.Buffer
	if err := l.dev.IpcGetOperation(&b); err != nil {
		return nil, err
	}
	return parseUAPI(b.Bytes())
}

func (l *wireguardGo) Initiate(key trust.ExchangeKey, restart bool) bool {
	peer := l.dev.LookupPeer(device.NoisePublicKey(key))
	if peer == nil {
		return false
	}
	if restart {
		peer.ExpireCurrentKeypairs()
		// false: this is not a retransmission. wireguard-go logs an error itself, and its timers try again.
		_ = peer.SendHandshakeInitiation(false)
	} else {
		peer.SendKeepalive() // begins a handshake if there is none
	}
	return true
}

func (l *wireguardGo) Rekey(key trust.ExchangeKey) {
	if peer := l.dev.LookupPeer(device.NoisePublicKey(key)); peer != nil {
		_ = peer.SendHandshakeInitiation(false) // As in Initiate, wireguard-go handles an error itself.
	}
}

func (l *wireguardGo) preshare(key trust.ExchangeKey, secret [32]byte) error {
	return l.dev.IpcSet(fmt.Sprintf("public_key=%x\nupdate_only=true\npreshared_key=%x\n", key[:], secret[:]))
}
