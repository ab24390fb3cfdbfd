//go:build linux

package podshaper

import (
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/shaper"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

// Bottleneck is the access link of a site, which the Shapers of its pods share. A direction without a limit is nil.
type Bottleneck struct{ upload, download *sharedLink }

// NewBottleneck returns a Bottleneck with empty queues.
func NewBottleneck(rates planetapi.Rates) *Bottleneck {
	b := new(Bottleneck)
	if rates.Upload > 0 {
		b.upload = &sharedLink{rate: rates.Upload}
	}
	if rates.Download > 0 {
		b.download = &sharedLink{rate: rates.Download}
	}
	return b
}

// sharedLink is one direction of a Bottleneck: a FIFO queue with tail drop. It stores no packets, but only the time at
// which the link is free again. Each Shaper reserves a departure time for a packet, and holds the packet until then.
type sharedLink struct {
	rate int64 // bits per second

	mu   sync.Mutex // guards free
	free time.Time  // when all packets will have been sent
}

// reserve gives a packet the next place in the queue, and returns how long the packet waits and is transmitted.
// If the queue is full, queued is false.
func (l *sharedLink) reserve(now time.Time, size int) (sojourn time.Duration, queued bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	backlog := max(0, l.free.Sub(now))
	if backlog > shaper.DefaultQueue(l.rate) {
		return 0, false
	}
	sojourn = backlog + shaper.Airtime(l.rate, size)
	l.free = now.Add(sojourn)
	return sojourn, true
}

// reservations holds the packets of one Shaper at a sharedLink, in the order in which they leave.
type reservations []reservation

type reservation struct {
	packet shaper.Packet
	due    time.Duration
}

// Next returns when the first packet is due. Without a packet, ok is false.
func (r *reservations) Next() (at time.Duration, ok bool) {
	if len(*r) == 0 {
		return 0, false
	}
	return (*r)[0].due, true
}

// leave removes the first packet, which must exist, and returns it.
func (r *reservations) leave() shaper.Packet {
	first := (*r)[0]
	*r = (*r)[1:]
	return first.packet
}

// enterBottleneck reports whether a packet has to pass the bottleneck of the site, which it reaches at the time at.
// If so, enterBottleneck has added the packet to waiting, or has dropped the packet at the full queue.
// Otherwise the caller keeps the packet.
func (s *Shaper) enterBottleneck(waiting *reservations, p shaper.Packet, at time.Duration) bool {
	link := s.held[packetID(p.ID)].shared
	if link == nil {
		return false
	}
	if sojourn, queued := link.reserve(s.began.Add(at), p.Size); queued {
		*waiting = append(*waiting, reservation{p, at + sojourn})
	} else {
		s.release(p, verdictDrop)
	}
	return true
}
