package udp

import (
	"time"

	"github.com/planetmesh/planetmesh/internal/memlimit"
)

// limit is the size of a send buffer. It follows the rate at which the interface drains the buffer, so
// that the queue there is bounded in time.
type limit struct {
	class Class
	size  int // bytes

	since time.Time // when the buffer was full; zero if it has been empty since
	sent  int       // bytes that it took since then
}

// limits are, for each class of data, the time that its buffer holds and the first size. A caller that
// drops needs the buffer of a router; one that queues only needs to keep the interface busy while it
// wakes up.
var limits = [...]struct {
	holds time.Duration
	first int
}{
	Data:   {100 * time.Millisecond, 1 << 20},
	Queued: {5 * time.Millisecond, 256 << 10},
}

const (
	minLimit = 16 << 10
	maxLimit = 2 * bufferSize
	// rateWindow is the least time over which the rate is measured.
	rateWindow = 50 * time.Millisecond
)

func newLimit(class Class) limit {
	return limit{class: class, size: min(limits[class].first, memlimit.Scale(maxLimit))}
}

func (l *limit) backlogged() bool { return !l.since.IsZero() }

// drained notes that a full buffer has run empty: the interface could have sent more.
func (l *limit) drained() { l.size, l.since = min(2*l.size, memlimit.Scale(maxLimit)), time.Time{} }

// full notes that the buffer is full. What it took since it was full before is what the interface sent.
func (l *limit) full(now time.Time) {
	if l.backlogged() {
		elapsed := now.Sub(l.since)
		if elapsed < rateWindow || l.sent == 0 {
			return
		}
		// By half at most: after a cut the buffer takes less than the interface sends.
		holds := float64(l.sent) * limits[l.class].holds.Seconds() / elapsed.Seconds()
		l.size = int(min(max(holds, float64(l.size/2), minLimit), float64(memlimit.Scale(maxLimit))))
	}
	l.since, l.sent = now, 0
}
