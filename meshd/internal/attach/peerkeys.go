package attach

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// withKeys fills in the keys that the configuration omits: the private key of a port, and the
// key pairs of peers whose configuration meshd generates.
func withKeys(store core.Store, list []conf.WireGuard) ([]conf.WireGuard, error) {
	out := slices.Clone(list)
	for i := range out {
		w := &out[i]
		if w.Keys.Private.IsZero() {
			key, err := PortKey(store, w.Port)
			if err != nil {
				return nil, &Error{"wireguard", w.Name, err}
			}
			w.Keys.Private = key
		}
		if w.PublicKey.IsZero() {
			key, err := PeerKey(store, w.Name)
			if err != nil {
				return nil, &Error{"wireguard", w.Name, err}
			}
			w.PublicKey = key.Public()
		}
	}
	return out, nil
}

// PortKey returns this gateway's private key for a port whose configuration has no private key. The first call creates
// and stores the key.
func PortKey(store core.Store, port uint16) (wireguard.Secret, error) {
	return loadOrCreateKey(store, fmt.Sprintf("wireguard-%d.key", port))
}

// PeerKey returns the private key of a peer whose configuration meshd generates. The first call creates and stores the key.
func PeerKey(store core.Store, name string) (wireguard.Secret, error) {
	return loadOrCreateKey(store, peerKeyFile(name))
}

const peerKeyPrefix = "wireguard-peer-"

func peerKeyFile(name string) string { return peerKeyPrefix + name + ".key" }

func loadOrCreateKey(store core.Store, file string) (wireguard.Secret, error) {
	b, err := store.Load(file)
	if errors.Is(err, fs.ErrNotExist) {
		key := wireguard.NewPrivateKey()
		return key, store.Save(file, []byte(key.Reveal()+"\n"))
	}
	if err != nil {
		return wireguard.Secret{}, err
	}
	key, err := wireguard.ParseSecret(strings.TrimSpace(string(b)))
	if err != nil {
		return key, fmt.Errorf("%s: %w: %w", file, err, core.ErrStateCorrupt)
	}
	return key, nil
}
