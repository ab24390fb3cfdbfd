package nodeagent

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testbed/agent/podshaper"
	"github.com/planetmesh/planetmesh/internal/testbed/agent/report"
	"github.com/planetmesh/planetmesh/internal/testbed/planetapi"
)

type fakeShaper struct{ counters podshaper.Counters }

func (f *fakeShaper) Counters() podshaper.Counters { return f.counters }

func TestCountsIncludeClosedShapersAndOnlyDropsAreReportedAtOnce(t *testing.T) {
	var m loadMeter
	s := new(fakeShaper)
	shapers := map[netip.Addr]*fakeShaper{{}: s}
	r := newReporter(Identity{}, nil, nil)
	r.add("p", func() planetapi.Counters { return count(&m, shapers) })
	expect := func(p *report.Planet, want planetapi.Counters, atOnce bool) {
		t.Helper()
		if r.set("p", p); r.counters["p"] != want || (len(r.changed) > 0) != atOnce {
			t.Fatalf("%+v, at once: %v; want %+v, %v", r.counters["p"], !atOnce, want, atOnce)
		} else if atOnce {
			<-r.changed
		}
	}
	enforced := &report.Planet{Revision: 1}
	expect(enforced, planetapi.Counters{}, true)
	s.counters = podshaper.Counters{Delivered: 10, Late: 1}
	expect(enforced, planetapi.Counters{Packets: 10, Late: 1}, false)
	s.counters.Dropped = 5
	expect(enforced, planetapi.Counters{Packets: 10, Late: 1, Dropped: 5}, true)
	s.counters = podshaper.Counters{Delivered: 12, Late: 1} // the kernel's count of drops ends with the queue
	clear(shapers)
	expect(nil, planetapi.Counters{Packets: 12, Late: 1, Dropped: 5}, true)
	shapers[netip.Addr{}] = &fakeShaper{podshaper.Counters{Delivered: 1}}
	expect(enforced, planetapi.Counters{Packets: 13, Late: 1, Dropped: 5}, true)
	if r.remove("p"); len(r.counters)+len(r.meters) > 0 {
		t.Errorf("a deleted Planet leaves %v", r.counters)
	}
}
