package discovery

import (
	"net/netip"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func TestSuspendIsNoticedAndSmallStepsOfTheClockAreNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead atomic.Int64
		woke := make(chan time.Duration, 10)
		wall := func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		go watchSuspend(t.Context(), nil, wall, func(d time.Duration) { woke <- d })
		for _, step := range []time.Duration{0, time.Second, -time.Minute, time.Hour} {
			ahead.Add(int64(step))
			time.Sleep(suspendInterval) // virtual
			synctest.Wait()
		}
		if len(woke) != 1 || <-woke != time.Hour {
			t.Error("want one suspend of an hour")
		}
	})
}

func TestIdleGatewayNoticesASuspendWithItsFirstPacket(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ahead, suspended atomic.Int64
		activity := loop.NewActivity(nil, nil)
		wall := func() time.Time { return time.Now().Add(time.Duration(ahead.Load())) }
		go watchSuspend(t.Context(), activity, wall, func(d time.Duration) { suspended.Add(int64(d)) })
		time.Sleep(2*loop.IdleAfter + time.Millisecond) // virtual
		ahead.Store(int64(minSuspend))
		activity.Note()
		synctest.Wait()
		if got := time.Duration(suspended.Load()); got != minSuspend {
			t.Errorf("a suspend of %v, want %v", got, minSuspend)
		}
	})
}

func TestKindOfNATFollowsFromWhereOthersSeeUs(t *testing.T) {
	for want, seen := range map[meshtypes.NATKind][]string{
		"":                     {"[2001:db8::1]:1"},
		meshtypes.NATNone:      {"10.0.0.1:1"},
		meshtypes.NATUnknown:   {"10.0.0.1:1", "192.0.2.1:5"},
		meshtypes.NATCone:      {"192.0.2.1:5", "192.0.2.1:5", "192.0.2.1:6"}, // one may lie
		meshtypes.NATSymmetric: {"192.0.2.1:5", "192.0.2.1:6"},
	} {
		observed := make(map[trust.GatewayID]netip.AddrPort)
		for i, at := range seen {
			observed[trust.GatewayID{byte(i)}] = netip.MustParseAddrPort(at)
		}
		if got := natKind(observed, func(a netip.AddrPort) bool { return a.Addr().IsPrivate() }); got != want {
			t.Errorf("%v: %q, want %q", seen, got, want)
		}
	}
}
