package daemon

import (
	"errors"
	"log/slog"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

type fullStore struct{ core.Store }

func (fullStore) Save(string, []byte) error { return syscall.ENOSPC }

func TestKeyThatCouldNotBeRetiredIsNotUsedAgain(t *testing.T) {
	dir := t.TempDir()
	store := core.OpenDir(dir)
	g := &gateway{peerKeys: attach.PeerKeys{Store: store, Dir: dir}, log: slog.New(slog.DiscardHandler)}
	with, without := conf.Default(), conf.Default()
	with.WireGuard = []conf.WireGuard{{Name: "phone"}}
	warns := func(want string) {
		t.Helper()
		if got := g.keyState.Load().warnings(time.Now()); len(got) != 1 || !strings.Contains(got[0], want) {
			t.Errorf("warnings %q, want one with %q", got, want)
		}
	}
	if err := g.syncKeys(with); err != nil {
		t.Fatal(err)
	}
	g.peerKeys.Store = fullStore{store}
	_ = g.syncKeys(without)
	warns("may still be stored")
	if err := g.checkKeysRetired(without, with); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("entry added again on a full disk: %v", err)
	}
	g.peerKeys.Store = store
	if err := g.checkKeysRetired(without, with); err != nil {
		t.Error(err)
	}
	warns("meshd wireguard --retired")
}
