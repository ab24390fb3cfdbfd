package attach

import (
	"errors"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

func TestKeyGoesWithItsEntryAndCanBeRestoredForAWeek(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	k := PeerKeys{core.OpenDir(dir), dir}
	load := func(names ...string) []Retired {
		t.Helper()
		var list []conf.WireGuard
		for _, name := range names {
			list = append(list, conf.WireGuard{Name: name})
		}
		retired, err := k.Sync(list, now)
		if err != nil {
			t.Fatal(err)
		}
		return retired
	}
	key := func(name string) wireguard.Secret {
		t.Helper()
		key, err := PeerKey(k.Store, name)
		if err != nil {
			t.Fatal(err)
		}
		return key
	}
	load("anna", "ben")
	anna, ben := key("anna"), key("ben")
	if got := load("ben"); len(got) != 1 || got[0].Name != "anna" {
		t.Errorf("retired %v, want anna", got)
	}
	if load("anna", "ben"); key("anna") == anna || key("ben") != ben {
		t.Error("want a new key for the entry that came back, and the same for the other")
	}
	if err := k.Replace("anna", true, now); err != nil || key("anna") != anna || len(load("anna", "ben")) > 0 {
		t.Errorf("restore: %v, want the first key and none retired", err)
	}
	if err := k.Replace("ben", false, now); err != nil || key("ben") == ben {
		t.Errorf("new key: %v, want another key", err)
	}
	if err := k.Replace("ben", true, now); !errors.Is(err, ErrNoRetiredKey) {
		t.Errorf("restore after a new key: %v", err)
	}

	load()
	now = now.Add(KeepRetired + time.Second)
	if err := k.Replace("anna", true, now); !errors.Is(err, ErrNoRetiredKey) || len(load()) > 0 {
		t.Errorf("restore after a week: %v, want no key left", err)
	}
}
