package state_test

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func TestCertificateOfANewEpochIsNeverStoredWithoutIt(t *testing.T) {
	ca := statetest.NewCA()
	gateway := ca.Gateway("gw", "one", "10.1.0.0/16")
	self, store := gateway.Identity()
	statetest.Must(self.Root.Extend(ca.Rotate())) // in memory only, as after a full disk
	chain := gateway.Renew()
	if err := self.Adopt(chain.Delegation.Raw(), chain.Certificate.Raw()); err != nil {
		t.Fatal(err)
	}
	if _, err := state.Load(store, time.Now); err != nil {
		t.Errorf("next start: %v", err)
	}
}

func TestAdoptRefusesWhatIsNoRenewal(t *testing.T) {
	ca := statetest.NewCA()
	gateway := ca.Gateway("gw", "one")
	self, store := gateway.Identity()
	first := gateway.Chain
	adopt := func(c trust.Chain) error { return self.Adopt(c.Delegation.Raw(), c.Certificate.Raw()) }
	for name, chain := range map[string]trust.Chain{
		"same generation":  first,
		"another identity": ca.Gateway("gw", "one").Renew(),
		"another mesh":     statetest.NewCA().Gateway("gw", "one").Renew(),
	} {
		if adopt(chain) == nil {
			t.Errorf("%s: adopted", name)
		}
	}
	store.Full.Store(true)
	if err := adopt(gateway.Renew()); err != nil || self.Certificate().Generation != 2 {
		t.Errorf("full disk: error %v, generation %d", err, self.Certificate().Generation)
	}
	store.Full.Store(false)
	if err := self.Flush(); err != nil || !bytes.Equal(statetest.Must(store.Load(state.FileCertificate)), self.Certificate().Raw()) {
		t.Errorf("the certificate is not stored once the disk has room: %v", err)
	}
}

func TestClockThatResetCountsFromTheStoredTime(t *testing.T) {
	self, store := statetest.NewCA().Gateway("gw", "one").Identity()
	before := time.Now().Round(0)
	if err := self.SaveTime(); err != nil {
		t.Fatal(err)
	}
	self = statetest.Must(state.Load(store, func() time.Time { return time.Unix(0, 0) }))
	if self.Now().Before(before) {
		t.Errorf("now is %v, want %v or later", self.Now(), before)
	}
}

func TestSequenceNumbersAreNotReusedAfterARestart(t *testing.T) {
	store := new(statetest.Store)
	first := statetest.Must(statetest.Must(state.OpenSequence(store)).Take(1))
	again := statetest.Must(state.OpenSequence(store))
	if next := statetest.Must(again.Take(1)); next <= first {
		t.Errorf("%d after %d", next, first)
	}
	again.SkipPast(1, 1<<62-1)
	if _, err := again.Take(1); !errors.Is(err, state.ErrSequenceExhausted) || statetest.Must(again.Take(2)) != 1 {
		t.Errorf("got %v, want exhaustion that the next generation ends", err)
	}
}

func TestTruncatedListIsCorrupt(t *testing.T) {
	store, whole := new(statetest.Store), state.EncodeList([][]byte{[]byte("one")})
	for n := 1; n < len(whole); n++ {
		statetest.Must(n, store.Save("list", whole[:n]))
		if _, err := state.LoadList(store, "list"); !errors.Is(err, state.ErrCorrupt) {
			t.Errorf("%d bytes: got %v, want ErrCorrupt", n, err)
		}
	}
}

func TestSaverRetriesUntilTheDiskHasRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		store := new(statetest.Store)
		store.Full.Store(true)
		var results []error
		s := state.Saver{
			Dirty: loop.NewTrigger(), Save: func() error { return store.Save("x", nil) }, Pause: func() time.Duration { return state.SavePause },
			Report: func(err error) { results = append(results, err); store.Full.Store(false) },
		}
		s.Dirty.Fire()
		if err := s.Run(ctx); err != nil || !slices.Equal(results, []error{syscall.ENOSPC, nil}) {
			t.Errorf("results %v, error %v; want one failure and one success", results, err)
		}
	})
}

func TestSaverLimitsTheWritesOfCachesOnly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var writes atomic.Int64
		s := state.Saver{
			Dirty:  loop.NewTrigger(),
			Stale:  loop.NewTrigger(),
			Save:   func() error { writes.Add(1); return nil },
			Pause:  func() time.Duration { return state.SavePause },
			Report: func(error) {},
		}
		go func() { _ = s.Run(t.Context()) }()
		expectWrite := func(change loop.Trigger, within time.Duration) {
			t.Helper()
			before := writes.Load()
			change.Fire()
			time.Sleep(within + 2*state.SavePause)
			if writes.Load() == before {
				t.Fatalf("a change was not written within %v", within)
			}
		}
		expectWrite(s.Stale, 0)
		allowed := int64(state.CacheBurst)
		began := time.Now()
		for range 5000 {
			switch rand.N(200) {
			case 0:
				allowed++
				expectWrite(s.Dirty, 0)
			case 1:
				expectWrite(s.Stale, state.CacheInterval)
			default:
				s.Stale.Fire()
				time.Sleep(rand.N(10 * time.Second))
			}
		}
		allowed += 1 + int64(time.Since(began)/state.CacheInterval)
		if writes.Load() > allowed {
			t.Errorf("%d writes in %v, want at most %d", writes.Load(), time.Since(began), allowed)
		}
	})
}
