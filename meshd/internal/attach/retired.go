package attach

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// The generated key of a peer is removed with the peer's entry, so a later entry of the same name gets a new key. But a
// typo or a half-written file also removes entries. The old key is therefore first retired: it moves from its own file
// into fileRetired, and stays there for KeepRetired. No peer is configured with a retired key, and only an operator can
// restore it, through PeerKeys.Replace.

// fileRetired is a JSON object with a retiredKey for each name.
const fileRetired = "wireguard-retired.key"

// KeepRetired is how long a retired key can be restored.
const KeepRetired = 7 * 24 * time.Hour

// ErrNoRetiredKey says that there is no key to restore.
var ErrNoRetiredKey = errors.New("no key was retired under this name in the last 7 days")

type retiredKey struct {
	Key  string    `json:"key"`
	Time time.Time `json:"time"`
}

// Retired is a peer whose generated key was retired. JSON-stable.
type Retired struct {
	Name string    `json:"name"`
	Time time.Time `json:"time"`
}

// PeerKeys manages the generated keys of WireGuard peers. The caller holds the lock of Store, and makes one call at
// a time.
type PeerKeys struct {
	Store core.Store
	Dir   string // the directory of Store, which Sync reads because a Store cannot list its files
}

// Sync retires the keys that no entry of list uses, and generates the missing ones. It returns all retired keys,
// sorted by name.
func (k PeerKeys) Sync(list []conf.WireGuard, now time.Time) ([]Retired, error) {
	files, err := os.ReadDir(k.Dir)
	if err != nil {
		return nil, err
	}
	var unused []string
	for _, f := range files {
		name := strings.TrimSuffix(strings.TrimPrefix(f.Name(), peerKeyPrefix), ".key")
		isPeerKey := f.Name() == peerKeyFile(name)
		if isPeerKey && !HasGeneratedKey(list, name) {
			unused = append(unused, name)
		}
	}
	retired, err := k.retire(unused, now)
	if err != nil {
		return nil, err
	}
	var out []Retired
	for _, name := range slices.Sorted(maps.Keys(retired)) {
		out = append(out, Retired{name, retired[name].Time})
	}
	_, err = withKeys(k.Store, list) // generates and stores the missing keys
	return out, err
}

// HasGeneratedKey reports whether list has a peer of that name without a public key of its own.
func HasGeneratedKey(list []conf.WireGuard, name string) bool {
	return slices.ContainsFunc(list, func(w conf.WireGuard) bool { return w.Name == name && w.PublicKey.IsZero() })
}

// retire moves the keys of the named peers into fileRetired, and forgets the retired keys that are older than
// KeepRetired. It stores fileRetired before it deletes a key file, so that a crash loses no key. It returns all retired
// keys, by name.
func (k PeerKeys) retire(names []string, now time.Time) (map[string]retiredKey, error) {
	retired, err := k.load()
	if err != nil {
		return nil, err
	}
	before := maps.Clone(retired)
	maps.DeleteFunc(retired, func(_ string, r retiredKey) bool { return now.Sub(r.Time) > KeepRetired })
	for _, name := range names {
		key, err := PeerKey(k.Store, name)
		if err != nil {
			return nil, err
		}
		retired[name] = retiredKey{key.Reveal(), now}
	}
	if !maps.Equal(retired, before) {
		if err := k.save(retired); err != nil {
			return nil, err
		}
	}
	for _, name := range names {
		if err := k.Store.Delete(peerKeyFile(name)); err != nil {
			return nil, err
		}
	}
	return retired, nil
}

// Replace gives a peer a new key or, with restore, its retired key. Afterwards, no other key of that peer is stored.
func (k PeerKeys) Replace(name string, restore bool, now time.Time) error {
	retired, err := k.retire(nil, now) // only forgets the expired keys
	if err != nil {
		return err
	}
	key := wireguard.NewPrivateKey().Reveal()
	old, found := retired[name]
	switch {
	case restore && !found:
		return fmt.Errorf("%s: %w", name, ErrNoRetiredKey)
	case restore:
		key = old.Key
	}
	if err := k.Store.Save(peerKeyFile(name), []byte(key+"\n")); err != nil {
		return err
	}
	if !found {
		return nil
	}
	delete(retired, name)
	return k.save(retired)
}

func (k PeerKeys) load() (map[string]retiredKey, error) {
	retired := make(map[string]retiredKey)
	b, err := k.Store.Load(fileRetired)
	if errors.Is(err, fs.ErrNotExist) {
		return retired, nil
	}
	if err != nil {
		return retired, err
	}
	if err := json.Unmarshal(b, &retired); err != nil || retired == nil { // the JSON value null makes the map nil
		return retired, fmt.Errorf("%s: %w", fileRetired, core.ErrStateCorrupt)
	}
	return retired, nil
}

func (k PeerKeys) save(retired map[string]retiredKey) error {
	if len(retired) == 0 {
		return k.Store.Delete(fileRetired)
	}
	b, err := json.Marshal(retired)
	if err != nil {
		return err
	}
	return k.Store.Save(fileRetired, b)
}
