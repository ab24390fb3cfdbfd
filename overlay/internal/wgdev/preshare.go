package wgdev

import (
	"errors"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// Presharer is a Device that mixes a secret of each pair into its handshakes (WireGuard paper,
// section 5.2).
type Presharer interface {
	Device
	// Preshare sets the secret for a gateway, also for one that becomes a peer later; zero means
	// none. The session that there is goes on.
	Preshare(id trust.GatewayID, secret [32]byte) error
	// Rekey begins a session beside the one that there is. The kernel cannot be made to, and does
	// so by itself after two minutes.
	Rekey(key trust.ExchangeKey)
}

// secrets are what a Presharer was told.
type secrets map[trust.GatewayID][32]byte

// note keeps a secret, and hands it to set if its gateway is a peer.
func (s secrets) note(t *table, id trust.GatewayID, secret [32]byte, set func(trust.ExchangeKey, [32]byte) error) (err error) {
	if s[id] = secret; secret == [32]byte{} {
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
	return d.secrets.note(d.table.Load(), id, secret, d.preshare)
}

func (d *userspace) preshare(key trust.ExchangeKey, secret [32]byte) error {
	full, ok := d.driver.(fullDriver)
	if !ok {
		return errors.ErrUnsupported
	}
	return full.preshare(key, secret)
}

func (d *userspace) Rekey(key trust.ExchangeKey) { d.again(key) }

// set gives new peers their secrets. It needs the lock applying.
func (d *userspace) set(changes engine.Changes) error {
	err := d.driver.Set(changes)
	for _, c := range changes {
		if secret, ok := d.secrets[c.Peer]; ok && c.Op == engine.AddPeer {
			err = errors.Join(err, d.preshare(c.Key, secret))
		}
	}
	return err
}
