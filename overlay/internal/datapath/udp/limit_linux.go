package udp

import (
	"time"

	"github.com/planetmesh/planetmesh/internal/system/memlimit"
)

// bufferLimit is the size of a send buffer. The size follows the rate at which the interface drains the buffer,
// which bounds the queueing delay: size = rate × target delay. The rate can be measured only while the interface is busy,
// so a measurement runs from one moment at which the buffer is full to the next.
type bufferLimit struct {
	class Class
	size  int // bytes

	fullSince time.Time // when the buffer was full; zero if the buffer has been empty since
	sent      int       // the bytes that the buffer has accepted since fullSince
}

// classLimits has the target delay and the initial size of the buffer for each class of data. A caller that drops
// needs as much buffer as a router. A caller that queues only needs to keep the interface busy until the caller
// wakes up.
var classLimits = [...]struct {
	delay       time.Duration
	initialSize int
}{
	Data:   {delay: 100 * time.Millisecond, initialSize: 1 << 20},
	Queued: {delay: 5 * time.Millisecond, initialSize: 256 << 10},
}

const (
	minLimit = 16 << 10
	maxLimit = 2 * bufferSize
	// rateWindow is the minimum time over which the rate is measured.
	rateWindow = 50 * time.Millisecond
)

func newBufferLimit(class Class) bufferLimit {
	// memlimit.Scale reduces a size on a machine with little memory.
	return bufferLimit{class: class, size: min(classLimits[class].initialSize, memlimit.Scale(maxLimit))}
}

func (l *bufferLimit) backlogged() bool { return !l.fullSince.IsZero() }

// onDrained doubles the limit after a full buffer has run empty, because the interface could have sent more.
func (l *bufferLimit) onDrained() {
	l.size = min(2*l.size, memlimit.Scale(maxLimit))
	l.fullSince = time.Time{}
}

// onFull adapts the limit when the buffer is full. The bytes accepted since the buffer was last full equal the
// bytes that the interface has sent.
func (l *bufferLimit) onFull(now time.Time) {
	if l.backlogged() {
		elapsed := now.Sub(l.fullSince)
		if elapsed < rateWindow || l.sent == 0 {
			return
		}
		// The limit shrinks by half at most, because after a reduction the buffer accepts less than the interface sends.
		target := float64(l.sent) * classLimits[l.class].delay.Seconds() / elapsed.Seconds()
		target = max(target, float64(l.size/2), minLimit)
		l.size = int(min(target, float64(memlimit.Scale(maxLimit))))
	}
	l.fullSince = now
	l.sent = 0
}
