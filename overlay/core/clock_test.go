package core_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/overlaytest"
)

// startAhead starts a gateway whose clock is ahead.
func (w *world) startAhead(i int, ahead time.Duration) {
	w.t.Helper()
	cfg := w.config(i)
	cfg.Now = func() time.Time { return time.Now().Add(ahead) }
	m, err := core.Open(w.t.Context(), cfg)
	if err != nil {
		w.t.Fatal(err)
	}
	w.meshes[i] = m
}

// admit lets one more site join and starts its gateway.
func (w *world) admit() {
	w.t.Helper()
	i := len(w.meshes)
	store := new(core.MemStore)
	ticket := w.mustTicket(core.TicketRequest{Site: fmt.Sprint("site", i), Prefixes: mustPrefixes(w.t, fmt.Sprintf("10.%d.0.0/16", i))})
	if _, err := w.join(i, store, ticket); err != nil {
		w.t.Fatal(err)
	}
	w.meshes, w.stores = append(w.meshes, nil), append(w.stores, store)
	w.start(i)
}

// TestClockThatWasAheadDoesNoHarmAfterwards: a gateway boots once with a wrong
// clock, then with the right one.
func TestClockThatWasAheadDoesNoHarmAfterwards(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, who := range []string{"issuer", "member"} {
		for _, ahead := range []time.Duration{6 * time.Hour, 17 * day} {
			for _, run := range []time.Duration{3 * time.Second, 10 * time.Minute} { // before and after it renews its certificate
				t.Run(fmt.Sprint(who, " ", ahead, " for ", run), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						birth := time.Now()
						w := newWorld(t, 3, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
						defer w.stop()
						w.start(1)
						w.start(2)
						w.mustConverge(3, time.Minute)
						w.sleepUntil(birth.Add(12 * day))
						i := map[string]int{"issuer": 0, "member": 1}[who]
						for j := range w.meshes {
							if j != i {
								w.start(j)
							}
						}
						w.startAhead(i, ahead)
						time.Sleep(run) // virtual
						w.restart(i)
						w.mustConverge(3, 2*time.Minute)
						w.admit()
						w.mustConverge(4, 2*time.Minute)
						for j, m := range w.meshes {
							for _, warning := range m.Status().Warnings {
								t.Errorf("gateway %d warns: %s", j, warning)
							}
						}
					})
				})
			}
		}
	}
}

// TestSiteThatJoinedWhileTheIssuerWasAhead is believed at once if it was by less
// than a day, else soon after the issuer's clock is right.
func TestSiteThatJoinedWhileTheIssuerWasAhead(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	for _, ahead := range []time.Duration{6 * time.Hour, 17 * day} {
		t.Run(fmt.Sprint(ahead), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				birth := time.Now()
				w := newWorld(t, 3, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
				defer w.stop()
				w.sleepUntil(birth.Add(12 * day))
				w.startAhead(0, ahead)
				w.start(1)
				w.start(2)
				w.admit()
				if ahead < day {
					w.mustConverge(4, time.Minute)
				}
				w.restart(0)
				w.mustConverge(4, 5*time.Minute)
			})
		})
	}
}

// TestGatewayStoppedWhileItsClockWasFarAhead does not start, because its
// certificate had ended then, and says what to do.
func TestGatewayStoppedWhileItsClockWasFarAhead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
		defer w.stop()
		var ahead atomic.Int64
		cfg := w.config(1)
		cfg.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		m, err := core.Open(t.Context(), cfg)
		if err != nil {
			t.Fatal(err)
		}
		ahead.Store(int64(406 * day))
		if err := m.Close(); err != nil {
			t.Fatal(err)
		}
		if err := w.mustNotOpen("far ahead before", w.config(1)); err != nil && !strings.Contains(err.Error(), `if that was wrong, remove the file "time" of the state`) {
			t.Errorf("got %v", err)
		}
		if err := w.stores[1].Delete("time"); err != nil {
			t.Fatal(err)
		}
		w.start(1)
		w.mustConverge(2, time.Minute)
	})
}

func TestGatewayStoppedWhileItsClockWasYearsAheadRenewsAfterItsExpiry(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
		defer w.stop()
		var ahead atomic.Int64
		cfg := w.config(1)
		cfg.Now = func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		m, err := core.Open(t.Context(), cfg)
		w.must(err)
		time.Sleep(10 * time.Second) // virtual: they meet
		ahead.Store(int64(730 * day))
		w.must(m.Close())
		w.sleepUntil(time.Now().Add(416 * day))
		w.startAll()
		w.mustConverge(2, 5*time.Minute)
	})
}

// TestHostWithoutABatteryGoesByWhatItHasSeen: its clock begins in 1970 at every
// start. The time goes on from the latest that is known.
func TestHostWithoutABatteryGoesByWhatItHasSeen(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		birth := time.Now()
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
		defer w.stop()
		w.start(1)
		w.mustConverge(2, time.Minute)
		w.sleepUntil(birth.Add(10 * day))
		w.start(0)
		w.startAhead(1, -time.Since(time.Unix(0, 0)))
		w.mustConverge(2, time.Minute)
		before := w.meshes[1].Status().Time
		if before.Before(birth) {
			t.Errorf("it is %v there, which is before the beginning", before)
		}
		time.Sleep(time.Minute) // virtual
		if got := w.meshes[1].Status().Time.Sub(before); got != time.Minute {
			t.Errorf("%v have passed there in a minute", got)
		}
	})
}

// TestMemberWhoseClockIsAheadRenewsOnce, and not at every look: what it gets is
// always due for a renewal by that clock.
func TestMemberWhoseClockIsAheadRenewsOnce(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 2, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
		defer w.stop()
		w.startAhead(1, 20*day)
		time.Sleep(30 * time.Minute) // virtual
		if got := peerStatus(w.meshes[0], "gw-site1").Generation; got != 2 {
			t.Errorf("generation %d after half an hour, want 2", got)
		}
	})
}

// TestClockSetBackBringsNoOldCertificateToLife: the one of a gateway that is away
// for good ended, and somebody sets back the clock of another one.
func TestClockSetBackBringsNoOldCertificateToLife(t *testing.T) {
	testwait.Long(t)
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		birth := time.Now()
		w := newWorld(t, 3, overlaytest.Options{Link: overlaytest.Link{Delay: 5 * time.Millisecond}, Seed: 3})
		defer w.stop()
		w.sleepUntil(birth.Add(382 * day))
		w.start(0)
		w.start(1)
		w.until(5*time.Minute, "renewal", func() bool { return peerStatus(w.meshes[0], "gw-site1").Generation == 2 })
		w.sleepUntil(birth.Add(397 * day))
		w.start(0)
		w.start(1)
		w.mustConverge(2, time.Minute)
		const back = -21 * day
		w.startAhead(2, back) // the thief's clock shows what it likes
		for _, ahead := range []time.Duration{0, back} {
			if err := w.meshes[1].Close(); err != nil {
				t.Fatal(err)
			}
			w.startAhead(1, ahead)
			time.Sleep(2 * time.Minute) // virtual
			if got := carrier(w.meshes[1], "10.2.0.0/16"); got != "" {
				t.Errorf("with a clock that is %v ahead, %s has a route again", ahead, got)
			}
			if got := carrier(w.meshes[1], "10.0.0.0/16"); got != "gw-site0" {
				t.Errorf("with a clock that is %v ahead, the prefix of another site goes to %q", ahead, got)
			}
		}
	})
}
