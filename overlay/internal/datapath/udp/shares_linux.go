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
	squares int64         // the sum of the squares of bytes
	senders int64         // the slots with bytes
	halved  time.Duration // when all counts were last halved
}

// shareHalfLife covers the round trip in which a sender reacts to a drop.
const shareHalfLife = codel.Interval

// share is what one sender has recently added to the receive queue.
type share struct {
	fraction     float64 // of the bytes of all senders
	belowAverage bool    // before its current message
	// heavy says that the sender had reached the average in which each sender is weighted by its bytes. Idle peers do not
	// lower that average.
	heavy bool
}

// add counts a message, and returns the share of its sender.
func (s *shares) add(now time.Duration, slot uint32, size int) share {
	if halvings := (now - s.halved) / shareHalfLife; halvings > 0 {
		s.halved = now
		s.halve(int64(halvings))
	}
	before := s.bytes[slot]
	sender := share{belowAverage: before*s.senders < s.total, heavy: before*s.total >= s.squares}
	s.set(slot, before+int64(size))
	sender.fraction = float64(s.bytes[slot]) / float64(max(s.total, 1))
	return sender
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
	s.squares += bytes*bytes - before*before
	s.senders += min(bytes, 1) - min(before, 1) // A slot counts as a sender while it has bytes.
}
