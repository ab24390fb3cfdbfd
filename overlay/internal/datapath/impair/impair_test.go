package impair

import (
	"math"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/shaper"
	"github.com/planetmesh/planetmesh/overlay/internal/model/lpm"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/planet"
)

func TestProbesAreDelayedOnlyIfThePlanSaysSo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Shaper{began: time.Now(), classes: new(lpm.Table[Class]), shaper: shaper.New(1), wakeAt: math.MaxInt64, alarm: newTimer()}
		defer s.alarm.Close()
		far, near, class := trust.GatewayID{1}, trust.GatewayID{2}, Class{Rule: "far"}
		s.adopt(Plan{Links: map[Class]planet.Link{class: {Delay: 50 * time.Millisecond}}, Peers: map[trust.GatewayID]Peer{far: {Class: class}}})
		sent := 0
		send := func([]byte) { sent++ }
		if s.Hold(near, true, []byte{1}, send) || s.Hold(far, false, []byte{1}, send) || !s.Hold(far, true, []byte{1}, send) {
			t.Error("want only the measuring probe to the impaired peer held")
		}
		if s.send(func() time.Duration { return 49 * time.Millisecond }); sent != 0 {
			t.Error("sent before its delay")
		}
		if s.send(func() time.Duration { return 50 * time.Millisecond }); sent != 1 || s.Counts()["far"].Packets != 1 {
			t.Errorf("after its delay: %d sent, counts %+v", sent, s.Counts())
		}
	})
}

func TestLongestPrefixChoosesTheClass(t *testing.T) {
	s := &Shaper{began: time.Now(), shaper: shaper.New(1), wakeAt: math.MaxInt64, alarm: newTimer()}
	defer s.alarm.Close()
	slow := Class{Rule: "slow"}
	s.adopt(Plan{
		Links:    map[Class]planet.Link{slow: {Delay: time.Second}},
		Prefixes: map[netip.Prefix]Class{netip.MustParsePrefix("10.0.0.0/8"): slow, netip.MustParsePrefix("10.2.0.0/16"): {}},
	})
	for to, want := range map[[4]byte]bool{{10, 1, 0, 1}: true, {10, 2, 0, 1}: false, {192, 0, 2, 1}: false} {
		packet := make([]byte, 20)
		packet[0] = 0x45
		if copy(packet[16:], to[:]); s.take(packet) != want {
			t.Errorf("packet to %v: want impaired = %v", to, want)
		}
	}
}
