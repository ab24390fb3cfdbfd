package wgdev

import (
	"errors"

	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Presharer is a Device that supports preshared keys (WireGuard paper, section 5.2).
type Presharer interface {
	Device
	// Preshare sets the preshared key for a gateway, also for one that becomes a peer later; zero
	// means none. The current session continues.
	Preshare(id trust.GatewayID, secret [32]byte) error
	// Rekey starts a handshake and keeps the current session meanwhile. The kernel driver cannot force
	// that; the kernel rekeys by itself after two minutes.
	Rekey(key trust.ExchangeKey)
}

// secrets are the preshared keys of a Presharer.
type secrets map[trust.GatewayID][32]byte

// update stores the preshared key of a gateway, or deletes it if secret is zero. If the gateway is a peer in t, update
// also calls set to configure the key.
func (s secrets) update(t *table, id trust.GatewayID, secret [32]byte, set func(trust.ExchangeKey, [32]byte) error) (err error) {
	s[id] = secret
	if secret == [32]byte{} {
		delete(s, id)
	}
	for key, owner := range t.peers {
		if owner == id {
			err = errors.Join(err, set(key, secret))
		}
	}
	return err
}

func (d *userspace) Preshare(id trust.GatewayID, secret [32]byte) error {
	d.applying.Lock()
	defer d.applying.Unlock()
	if d.isClosed() {
		return ErrClosed
	}
	return d.secrets.update(d.table.Load(), id, secret, func(key trust.ExchangeKey, secret [32]byte) error {
		if secret != [32]byte{} {
			// A handshake in progress may have failed for lack of this key, so it is retried. The retry must come after the
			// driver has the key.
			defer d.retrier.onPresharedKey(key)
		}
		return d.driver.preshare(key, secret)
	})
}

func (d *userspace) Rekey(key trust.ExchangeKey) { d.rekey(key) }

// set applies changes and gives new peers their preshared keys. The caller holds applying.
func (d *userspace) set(changes engine.Changes) error {
	err := d.driver.Set(changes)
	for _, c := range changes {
		if secret, ok := d.secrets[c.Peer]; ok && c.Op == engine.AddPeer {
			err = errors.Join(err, d.driver.preshare(c.Key, secret))
		}
	}
	return err
}
