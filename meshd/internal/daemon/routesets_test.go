package daemon

import (
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/meshd/internal/routeset"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// fullableStore fails to save route sets while full is set.
type fullableStore struct {
	*core.MemStore
	full atomic.Bool
}

func (s *fullableStore) Save(name string, b []byte) error {
	if name == routeset.File && s.full.Load() {
		return syscall.ENOSPC
	}
	return s.MemStore.Save(name, b)
}

// newStore is the state of a gateway that is granted 192.168.10.0/24 and 10.128.0.0/16.
func newStore(t *testing.T) *fullableStore {
	t.Helper()
	store := &fullableStore{MemStore: new(core.MemStore)}
	_, err := core.Init(store, core.InitRequest{Mesh: "planet", Site: "10", Prefixes: []netip.Prefix{
		netip.MustParsePrefix("192.168.10.0/24"), netip.MustParsePrefix("10.128.0.0/16"),
	}})
	if err != nil {
		t.Fatal(err)
	}
	return store
}

// newGateway opens a gateway without a device that announces 192.168.10.0/24.
func newGateway(t *testing.T) (*gateway, *fullableStore) {
	t.Helper()
	store := newStore(t)
	c := conf.Default()
	c.State, c.Device = t.TempDir(), core.DeviceNone
	c.Routes = []core.Route{{Prefix: netip.MustParsePrefix("192.168.10.0/24")}}
	loopback := func() []netip.Addr { return []netip.Addr{netip.MustParseAddr("127.0.0.1")} }
	g, err := openGateway(t.Context(), c,
		core.Config{Store: store, Device: c.Device, LocalAddrs: loopback, Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := g.close(t.Context()); err != nil {
			t.Error(err)
		}
	})
	return g, store
}

func parseSet(t *testing.T, name, body string) routeset.Set {
	t.Helper()
	s, err := routeset.Parse(name, []byte(body))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// announced returns the prefixes that the mesh announces, sorted.
func (g *gateway) announced() string {
	var out []netip.Prefix
	for _, r := range g.mesh.Routes() {
		out = append(out, r.Prefix)
	}
	slices.SortFunc(out, netip.Prefix.Compare)
	return fmt.Sprint(out)
}

func TestSetThatCannotBeStoredIsNotInEffect(t *testing.T) {
	g, store := newGateway(t)
	pods, more := parseSet(t, "pods", `{"announce": ["10.128.0.0/18"]}`), parseSet(t, "pods", `{"announce": ["10.128.64.0/18"]}`)
	if changed, err := g.Put(t.Context(), pods); err != nil || !changed {
		t.Fatalf("put: %v, %v", changed, err)
	}
	const before = "[10.128.0.0/18 192.168.10.0/24]"
	store.full.Store(true)
	if _, err := g.Put(t.Context(), more); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("put on a full disk: %v", err)
	}
	if err := g.Delete(t.Context(), "pods"); !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("delete on a full disk: %v", err)
	}
	if got := g.announced(); got != before || len(g.List()) != 1 || !g.List()[0].Equal(pods) {
		t.Errorf("announced %s, sets %v, want all as before", got, g.List())
	}
	store.full.Store(false)
	if changed, err := g.Put(t.Context(), more); err != nil || !changed || g.announced() != "[10.128.64.0/18 192.168.10.0/24]" {
		t.Errorf("put with room again: %v, %v, announced %s", changed, err, g.announced())
	}
}

func TestSetThatAnotherDependsOnCannotBeDeleted(t *testing.T) {
	g, _ := newGateway(t)
	c := *g.current.Load().conf
	c.Device = core.DeviceTUN // so that routes are planned; the mesh itself refuses them
	sets := []routeset.Set{
		parseSet(t, "block", `{"announce": ["10.128.0.0/18"]}`),
		parseSet(t, "nodes", `{"lan": [{"prefix": "10.128.1.0/24", "via": "192.168.10.101"}]}`),
	}
	now := g.plan(&c, sets, "")
	if len(now.refused) != 0 {
		t.Fatalf("problems %v", now.refused)
	}
	g.current.Store(now)
	err := g.Delete(t.Context(), "block")
	if e, ok := errors.AsType[*routeset.Error](err); !ok || e.Name != "nodes" {
		t.Errorf("delete what another set depends on: %v, want the other set named", err)
	}
	// A new set loses against existing ones, whatever their names.
	other := parseSet(t, "a", `{"lan": [{"prefix": "10.128.1.0/24", "via": "192.168.10.102"}]}`)
	_, err = g.Put(t.Context(), other)
	if e, ok := errors.AsType[*routeset.Error](err); !ok || e.Name != "a" {
		t.Errorf("put what another set has: %v, want the new set named", err)
	}
	// Without a device nothing is routed, and nothing of the set stays.
	if _, err := g.Put(t.Context(),
		parseSet(t, "c",
			`{"announce": ["10.128.64.0/18"], "lan": [{"prefix": "10.128.64.0/24", "via": "192.168.10.101"}]}`,
		)); !errors.Is(err, core.ErrUnsupported) {
		t.Errorf("put: %v, want ErrUnsupported", err)
	}
	if got := g.announced(); got != "[192.168.10.0/24]" || len(g.List()) != 2 {
		t.Errorf("announced %s, sets %v", got, g.List())
	}
}

func TestConcurrentChangesOfSets(t *testing.T) {
	g, store := newGateway(t)
	var wg sync.WaitGroup
	for i := range 6 {
		wg.Go(func() {
			name := fmt.Sprint("s", i)
			body := fmt.Sprintf(`{"announce": ["10.128.%d.0/24"]}`, i)
			set, err := routeset.Parse(name, []byte(body))
			if err != nil {
				t.Error(err)
				return
			}
			for range 5 {
				if _, err := g.Put(t.Context(), set); err != nil {
					t.Error(err)
				}
				if i%2 == 1 {
					if err := g.Delete(t.Context(), name); err != nil {
						t.Error(err)
					}
				}
				g.List()
				g.origin(set.Announce[0])
			}
		})
	}
	wg.Wait()
	const want = "[10.128.0.0/24 10.128.2.0/24 10.128.4.0/24 192.168.10.0/24]"
	stored, err := routeset.Load(store)
	if got := g.announced(); err != nil || got != want || len(stored) != 3 || len(g.List()) != 3 {
		t.Errorf("announced %s, %d stored, %v; want %s and 3", got, len(stored), err, want)
	}
}
