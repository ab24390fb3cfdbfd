package link

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// rttCache has the RTTs of the direct paths that were probed last, for the AQM of the receive buffer. A hash of the address
// selects the slot. Paths with traffic are probed most often, so they tend to stay. An evicted path gets the AQM's default.
type rttCache struct {
	seed maphash.Seed

	mu    sync.Mutex
	slots [64]rttSlot
}

type rttSlot struct {
	addr netip.AddrPort
	rtt  time.Duration
}

func newRTTCache() *rttCache { return &rttCache{seed: maphash.MakeSeed()} }

func (c *rttCache) slot(addr netip.AddrPort) *rttSlot {
	return &c.slots[maphash.Comparable(c.seed, addr)%uint64(len(c.slots))]
}

// lookup implements udp.Config.RTT, and returns 0 if the RTT is unknown. That includes relayed datagrams, because the RTT to
// a relay says nothing about the flows that the relay forwards.
func (c *rttCache) lookup(datagram []byte, from netip.AddrPort) time.Duration {
	if len(datagram) == 0 || isRelayed(datagram) {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.slot(from); s.addr == from {
		return s.rtt
	}
	return 0
}

// SetRTT notes the smoothed RTT of a path. Safe for concurrent use.
func (p *Port) SetRTT(way via.Path, rtt time.Duration) {
	if c := p.rtts; way.IsDirect() {
		c.mu.Lock()
		defer c.mu.Unlock()
		*c.slot(way.Addr()) = rttSlot{way.Addr(), rtt}
	}
}
