package udp

import (
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/codel"
)

// shares estimates how much each sender has recently added to the receive queue. Senders with the same slot count as
// one sender. The zero value is ready.
type shares struct {
	bytes   [senderSlots]int64
	total   int64
	senders int64         // the slots with bytes
	halved  time.Duration // when all counts were last halved
}

// shareHalfLife covers the round trip in which a sender reacts to a drop.
const shareHalfLife = codel.Interval

// add counts a message, and reports whether its sender had sent less than the average of all senders.
func (s *shares) add(now time.Duration, slot uint32, size int) (belowAverage bool) {
	if halvings := (now - s.halved) / shareHalfLife; halvings > 0 {
		s.halved = now
		s.halve(int64(halvings))
	}
	before := s.bytes[slot]
	belowAverage = before*s.senders < s.total
	s.set(slot, before+int64(size))
	return belowAverage
}

func (s *shares) halve(times int64) {
	for slot := range uint32(senderSlots) {
		s.set(slot, s.bytes[slot]>>times)
	}
}

// set sets the count of a slot, and keeps total and senders consistent with it.
func (s *shares) set(slot uint32, bytes int64) {
	before := s.bytes[slot]
	s.bytes[slot] = bytes
	s.total += bytes - before
	s.senders += min(bytes, 1) - min(before, 1) // A slot counts as a sender while it has bytes.
}
