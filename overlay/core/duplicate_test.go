package core_test

import (
	"bytes"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// newClone is a mesh of three in which gateway 1 runs twice: as 3 too.
func newClone(t *testing.T) *world {
	t.Helper()
	w := newWorld(t, 3, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
	w.meshes = append(w.meshes, nil)
	w.stores = append(w.stores, w.stores[1].Clone())
	w.start(1)
	w.start(2)
	w.mustConverge(3, time.Minute)
	w.start(3)
	return w
}

func namesDuplicate(m *core.Mesh) bool {
	return slices.ContainsFunc(m.Status().Warnings, func(s string) bool { return strings.Contains(s, "duplicate identity") })
}

// mustAnnounce lets gateway 1 announce something else, which all others must
// hear of.
func (w *world) mustAnnounce(prefix string, limit time.Duration) {
	w.t.Helper()
	if err := w.meshes[1].SetRoutes(w.t.Context(), []core.Route{{Prefix: mustPrefixes(w.t, prefix)[0]}}); err != nil {
		w.t.Fatal(err)
	}
	w.until(limit, "the others hear of "+prefix, func() bool {
		return carrier(w.meshes[0], prefix) == "gw-site1" && carrier(w.meshes[2], prefix) == "gw-site1"
	})
}

func TestPeersWarnOfACloneUntilItHasStopped(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newClone(t)
		defer w.stop()
		w.until(time.Minute, "a peer names the clone", func() bool { return namesDuplicate(w.meshes[0]) })
		time.Sleep(time.Minute) // virtual
		if err := w.meshes[3].Close(); err != nil {
			t.Fatal(err)
		}
		w.meshes[3] = nil
		w.until(time.Minute, "the peers have no warning, nor one of a shutdown", func() bool {
			return len(w.meshes[0].Status().Warnings)+len(w.meshes[2].Status().Warnings) == 0
		})
	})
}

func TestOriginalHearsOfItsCloneFromAPeer(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newClone(t)
		defer w.stop()
		told := func() bool {
			return slices.ContainsFunc(w.meshes[1].Status().Warnings, func(s string) bool { return strings.Contains(s, "gets answers from two machines") })
		}
		w.until(30*time.Second, "the original names the clone", told)
		w.must(w.meshes[3].Close())
		w.meshes[3] = nil
		w.until(time.Minute, "that warning ends", func() bool { return !told() })
	})
}

func TestOriginalWorksOnAfterItsCloneStopped(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newClone(t)
		defer w.stop()
		w.until(time.Minute, "the clone is noticed", func() bool { return namesDuplicate(w.meshes[1]) || namesDuplicate(w.meshes[3]) })
		time.Sleep(10 * time.Second) // virtual
		if err := w.meshes[3].Close(); err != nil {
			t.Fatal(err)
		}
		w.meshes[3] = nil
		w.mustAnnounce("10.1.128.0/17", 5*time.Second)
		w.until(6*time.Minute, "nobody warns any more", func() bool { return !namesDuplicate(w.meshes[1]) })
		w.mustConverge(3, time.Second)
		w.mustAnnounce("10.1.0.0/17", 5*time.Second)
	})
}

// A clone that stops withdraws its routes or hands them over, in a record that peers take for the original's.
func TestOriginalRestoresRoutesThatItsCloneGaveUp(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	half := mustPrefixes(t, "10.1.0.0/17")[0]
	for _, last := range [][]core.Route{{{Prefix: half, Priority: math.MaxUint16}}, {}} {
		synctest.Test(t, func(t *testing.T) {
			w := newClone(t)
			defer w.stop()
			announce := func(routes ...core.Route) {
				if err := w.meshes[3].SetRoutes(t.Context(), routes); err != nil {
					t.Fatal(err)
				}
				time.Sleep(3 * time.Second) // virtual
			}
			for i := uint16(0); !namesDuplicate(w.meshes[1]); i++ {
				if announce(core.Route{Prefix: half, Priority: i}); i == 40 {
					t.Fatal("the original has not noticed the clone")
				}
			}
			announce(last...)
			if err := w.meshes[3].Close(); err != nil {
				t.Fatal(err)
			}
			w.meshes[3] = nil
			// If the broadcast of that record went to the clone, the original gets it by anti-entropy.
			w.until(20*time.Second, "the prefix is back", func() bool { return carrier(w.meshes[0], "10.1.0.0/16") == "gw-site1" })
		})
	}
}

// TestOriginalHasTheLastWord without any news too: where the clone was is not
// where others look for the gateway for ever.
func TestOriginalHasTheLastWord(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newClone(t)
		defer w.stop()
		time.Sleep(10 * time.Second) // virtual
		if err := w.meshes[3].Close(); err != nil {
			t.Fatal(err)
		}
		w.meshes[3] = nil
		w.mustConverge(3, 3*time.Minute)
	})
}

// fullDisk is a store without room while full is set.
type fullDisk struct {
	*core.MemStore
	full atomic.Bool
}

func (s *fullDisk) Save(name string, b []byte) error {
	if s.full.Load() {
		return syscall.ENOSPC
	}
	return s.MemStore.Save(name, b)
}

// TestDiskWithRoomAgainIsWrittenTo without anything else that happens. What could
// not be said meanwhile, for want of a sequence number on disk, is said then.
func TestDiskWithRoomAgainIsWrittenTo(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 3, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
		defer w.stop()
		disk := &fullDisk{MemStore: w.stores[1]}
		cfg := w.config(1)
		cfg.Store = disk
		m, err := core.Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		w.meshes[1] = m
		w.mustConverge(2, time.Minute)
		time.Sleep(10 * time.Second) // virtual
		before := mustLoad(t, w.stores[1], "records")
		disk.full.Store(true)
		w.start(2)
		w.mustConverge(3, time.Minute)
		w.until(time.Minute, "a warning", func() bool { return len(m.Status().Warnings) > 0 })
		disk.full.Store(false)
		w.until(10*time.Second, "the warning ends", func() bool { return len(m.Status().Warnings) == 0 })
		if bytes.Equal(before, mustLoad(t, w.stores[1], "records")) {
			t.Error("the new gateway is not on disk")
		}
	})
}

func TestCloneTakesNothingWhileTheOriginalAnswers(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newClone(t)
		defer w.stop()
		atOriginal := func() bool {
			return !slices.ContainsFunc([]int{0, 2}, func(i int) bool {
				p := peerStatus(w.meshes[i], "gw-site1")
				return p.State != core.PeerUp || p.Path.Addr() != underlay(1) || p.Sequence != w.meshes[1].Self().Sequence
			})
		}
		isDuplicate := func(f core.Finding) bool { return f.Check == check.DuplicateIdentity }
		fails := func(i int) bool { return slices.ContainsFunc(w.meshes[i].Status().Findings, isDuplicate) }
		events := w.meshes[0].Watch(t.Context())
		time.Sleep(20 * time.Second) // virtual
		for second := 0; second < 300; second += 5 {
			if !atOriginal() || !fails(1) || !fails(3) || fails(0) {
				t.Fatalf("after %d s, the original fails: %t, the clone: %t\n%s", second, fails(1), fails(3), picture(w.meshes[0]))
			}
			time.Sleep(5 * time.Second) // virtual
		}
		for len(events) > 0 {
			if e := <-events; e.Kind != core.EventRefused {
				t.Errorf("the clone has caused %+v", e)
			}
		}
		w.lose(1)
		w.until(time.Minute, "the clone takes over", func() bool { return peerStatus(w.meshes[0], "gw-site1").Path.Addr() == underlay(3) })
		w.start(1)
		w.until(30*time.Second, "the original has its paths back", atOriginal)
	})
}
