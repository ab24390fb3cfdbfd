//go:build linux

package enforcer

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/podshaper"
)

type fakeShaper struct{ counters podshaper.Counters }

func (f *fakeShaper) Counters() podshaper.Counters { return f.counters }

func TestCountsIncludeClosedShapers(t *testing.T) {
	var m loadMeter
	s := &fakeShaper{podshaper.Counters{Delivered: 10, Late: 1, Dropped: 5}}
	shapers := map[netip.Addr]*fakeShaper{{}: s}
	expect := func(want planetapi.Counters) {
		t.Helper()
		if got := count(&m, shapers); got != want {
			t.Fatalf("%+v; want %+v", got, want)
		}
	}
	expect(planetapi.Counters{Packets: 10, Late: 1, Dropped: 5})
	s.counters = podshaper.Counters{Delivered: 12, Late: 1} // the kernel's count of drops ends with the queue
	clear(shapers)
	expect(planetapi.Counters{Packets: 12, Late: 1, Dropped: 5})
	shapers[netip.Addr{}] = &fakeShaper{podshaper.Counters{Delivered: 1}}
	expect(planetapi.Counters{Packets: 13, Late: 1, Dropped: 5})
}
