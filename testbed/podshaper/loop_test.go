//go:build linux

package podshaper

import (
	"encoding/binary"
	"maps"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/shaper"
	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// withoutKernel returns a Shaper whose loop the test runs. The sender of udp4 is its peer.
func withoutKernel(link planet.Link, seed uint64) *Shaper {
	s := &Shaper{queue: new(queue), began: time.Now(), flight: shaper.New(uint64(time.Now().UnixNano())), held: make(map[packetID]heldPacket)}
	s.rules.Store(&ruleSet{sources: map[netip.Addr]source{netip.MustParseAddr("10.0.0.1"): {link, seed, source{}.pathFor(seed), true}}})
	return s
}

func TestSeedRepeatsTheLosses(t *testing.T) {
	kept := func(seed uint64) []packetID {
		s := withoutKernel(planet.Link{Loss: 0.5, Delay: time.Second, Jitter: time.Millisecond}, seed)
		for id := range packetID(200) {
			s.arrive(queued{id: id, size: 100, head: udp4})
		}
		return slices.Sorted(maps.Keys(s.held))
	}
	if !slices.Equal(kept(1), kept(1)) || slices.Equal(kept(1), kept(2)) || slices.Equal(kept(0), kept(0)) {
		t.Error("want the same losses only with the same seed")
	}
}

func TestPacketIsLateBeyondTheToleranceOfItsDelay(t *testing.T) {
	const us = time.Microsecond
	for delay, tolerance := range map[time.Duration]time.Duration{0: 1000 * us, 10_000 * us: 1000 * us, 200_000 * us: 4000 * us} {
		s := withoutKernel(planet.Link{Delay: delay}, 0)
		for id, by := range []time.Duration{tolerance, tolerance + us} {
			s.arrive(queued{id: packetID(id), size: 100, head: udp4})
			due, _ := s.next()
			if s.deliver(s.flight.Leave(due, 1)[0], due, due+by); s.late.Load() != uint64(id) {
				t.Errorf("delay %v, missed by %v: %d late", delay, by, s.late.Load())
			}
		}
	}
}

func TestGSOPacketsCountWithTheirSizeTowardsTheMemory(t *testing.T) {
	s := withoutKernel(planet.Link{Delay: time.Minute}, 0)
	for id := range packetID(1030) {
		s.arrive(queued{id: id, size: 64 << 10, head: udp4})
	}
	if s.heldBytes != maxBytes || s.dropped.Load() != 6 {
		t.Errorf("%d bytes held, %d packets dropped", s.heldBytes, s.dropped.Load())
	}
}

func TestUploadMakesUpForALagOnlyBriefly(t *testing.T) {
	const ms = time.Millisecond
	var l lag
	l.note(100*ms, 5*ms)
	l.note(101*ms, ms)
	if l.at(119*ms) != 5*ms || l.at(120*ms) != 0 {
		t.Errorf("%+v, want 5 ms for 20 ms", l)
	}
}

func TestProbesPassAFullQueue(t *testing.T) {
	s, probe := withoutKernel(planet.Link{Delay: time.Second, Rate: 1000}, 0), slices.Clone(udp4)
	binary.BigEndian.PutUint16(probe[22:], sidecar.Port)
	for id := range packetID(100) {
		s.arrive(queued{id: id, size: 1500, head: udp4})
	}
	s.arrive(queued{id: 100, size: 1500, head: probe})
	s.arrive(queued{id: 101, size: sidecar.ProbeSize + 28, head: probe})
	_, large := s.held[100]
	if due, _ := s.flight.Next(); large || due != s.held[101].arrived+time.Second {
		t.Errorf("a large packet to the port has passed: %t; the first packet is due at %v", large, due)
	}
}
