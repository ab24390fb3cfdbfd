package core_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// pair is a mesh whose site 1 has two gateways, the one in use first.
func pair(t *testing.T, delay time.Duration, loss float64) (w *overlaytest.World, owner, standby *overlaytest.Gateway) {
	t.Helper()
	w = overlaytest.NewWorld(t, overlaytest.WorldOptions{
		Gateways: 6, Pairs: 1,
		Network: overlaytest.Options{Link: overlaytest.Link{Delay: delay, Loss: loss}, Seed: 5},
	})
	w.StartAll()
	w.MustConverge(time.Minute)
	owner, standby = w.Gateway(1), w.Gateway(5)
	if carries(w.Gateway(3), owner.Prefixes[0]) != owner.Name {
		owner, standby = standby, owner
	}
	time.Sleep(30 * time.Second) // virtual
	return w, owner, standby
}

// Nobody waits for a gateway that was stopped in good order, neither when it goes
// nor when it is back.
func TestPlannedRestartOfOneOfAPairMovesRoutesAtOnce(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, line := range []struct {
		delay time.Duration
		loss  float64
		back  time.Duration
	}{
		{10 * time.Millisecond, 0, time.Second},
		{100 * time.Millisecond, 0, time.Second},
		{100 * time.Millisecond, 0.01, 3 * time.Second}, // a lost packet may cost another try
	} {
		synctest.Test(t, func(t *testing.T) {
			w, owner, standby := pair(t, line.delay, line.loss)
			defer w.Close()
			prefix := owner.Prefixes[0]
			begin := time.Now()
			if err := owner.Stop(); err != nil {
				t.Fatal(err)
			}
			stopped := time.Since(begin)
			away := moved(t, w, prefix, standby.Name, 200*time.Millisecond)
			if stopped > 500*time.Millisecond {
				t.Errorf("the end took %v", stopped)
			}
			time.Sleep(20 * time.Second) // virtual: its path is dead for everybody
			w.StartAll()
			back := moved(t, w, prefix, owner.Name, line.back)
			time.Sleep(time.Second) // virtual: both have to find each other
			for _, g := range []*overlaytest.Gateway{owner, standby} {
				if got := coreOf(g).Carrier(prefix); got != owner.Name {
					t.Errorf("%s says that %s carries %v, want %s", g.Name, got, prefix, owner.Name)
				}
			}
			t.Logf("delay %v: stopped after %v, routes moved %v later; back after %v", line.delay, stopped, away, back)
		})
	}
}

// If both stop at once the routes stay: without one, packets would leak.
func TestRoutesStayWhenBothOfAPairStop(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, owner, standby := pair(t, 20*time.Millisecond, 0.01)
		defer w.Close()
		done := make(chan error)
		for _, g := range []*overlaytest.Gateway{owner, standby} {
			go func() { done <- g.Stop() }()
		}
		for range 2 {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		for range 100 {
			time.Sleep(100 * time.Millisecond) // virtual
			synctest.Wait()
			if carries(w.Gateway(3), owner.Prefixes[0]) == "" {
				t.Fatal("no route to the site whose gateways both stopped")
			}
		}
	})
}

// What both gateways of a pair say is what other sites do, but for a second.
func TestCarrierIsWhoOtherSitesSendTo(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, owner, standby := pair(t, 20*time.Millisecond, 0.01)
		defer w.Close()
		prefix := owner.Prefixes[0]
		owner.Crash()
		time.Sleep(10 * time.Second) // virtual: the path between the two is not watched
		if got := coreOf(standby).Carrier(prefix); got != standby.Name {
			t.Errorf("after a crash %s carries, want %s", got, standby.Name)
		}
		w.StartAll()
		differ := time.Duration(0)
		for range 200 {
			time.Sleep(100 * time.Millisecond) // virtual
			synctest.Wait()
			if coreOf(owner).Carrier(prefix) != carries(w.Gateway(3), prefix) {
				differ += 100 * time.Millisecond
			}
		}
		if got := coreOf(owner).Carrier(prefix); got != owner.Name || differ > 1500*time.Millisecond {
			t.Errorf("%s carries in the end, and the gateway was wrong for %v", got, differ)
		}
	})
}

func TestDrainedGatewayIsTheLastResortUntilItIsToldOtherwise(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w, owner, standby := pair(t, 20*time.Millisecond, 0)
		defer w.Close()
		prefix := owner.Prefixes[0]
		drain := func(g *overlaytest.Gateway, drained bool, want error) {
			t.Helper()
			if err := coreOf(g).SetDrained(t.Context(), drained); !errors.Is(err, want) {
				t.Fatalf("drain %s: %v, want %v", g.Name, err, want)
			}
		}
		drain(w.Gateway(2), true, core.ErrNoStandby)
		drain(w.Gateway(2), false, nil)
		drain(owner, true, nil)
		drain(standby, true, core.ErrNoStandby) // at once: it knows already
		moved(t, w, prefix, standby.Name, 200*time.Millisecond)

		owner.Crash()
		w.StartAll()
		time.Sleep(time.Minute) // virtual
		moved(t, w, prefix, standby.Name, 0)
		standby.Crash()
		moved(t, w, prefix, owner.Name, time.Second)
		time.Sleep(500 * time.Millisecond) // virtual
		if got := coreOf(owner).Carrier(prefix); got != owner.Name {
			t.Errorf("it takes %s for the carrier", got)
		}
		w.StartAll()
		moved(t, w, prefix, standby.Name, time.Minute)
		drain(owner, false, nil)
		moved(t, w, prefix, owner.Name, 200*time.Millisecond)
	})
}

// The first stream to a peer that has restarted may be on a connection of its previous run.
func TestDrainRightAfterTheStandbyRestarted(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, after := range []time.Duration{0, 50 * time.Millisecond, 200 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			w, owner, standby := pair(t, 20*time.Millisecond, 0)
			defer w.Close()
			if err := coreOf(owner).SetDrained(t.Context(), true); err != nil { // opens a connection to the standby
				t.Fatal(err)
			}
			standby.Crash()
			w.StartAll()
			time.Sleep(after) // virtual
			if err := coreOf(owner).SetDrained(t.Context(), false); err != nil {
				t.Errorf("%v after the restart: %v", after, err)
			}
		})
	}
}

// coreOf returns the running mesh of a gateway with all its methods.
func coreOf(g *overlaytest.Gateway) *core.Mesh { return (*core.Mesh)(g.Mesh()) }
