package overlaytest

import (
	"container/heap"
	"net/netip"
	"time"
)

// datagram is a packet in flight.
type datagram struct {
	at    time.Time // the arrival time
	from  netip.AddrPort
	to    *socket
	b     []byte
	stage stage
}

// flight is the queue of the datagrams that were sent and have not arrived yet. One goroutine, Network.pump, sleeps until
// the earliest arrival time and delivers the datagrams that are due.
//
// The queue groups the datagrams by arrival time, because thousands of them arrive at the same time in a large world.
// The zero value is empty.
type flight struct {
	times timeHeap             // the keys of at
	at    map[int64][]datagram // the datagrams of each arrival time, in the order in which they were sent
}

// timeHeap is a min-heap of times in Unix nanoseconds.
type timeHeap []int64

func (m timeHeap) Len() int           { return len(m) }
func (m timeHeap) Less(i, j int) bool { return m[i] < m[j] }
func (m timeHeap) Swap(i, j int)      { m[i], m[j] = m[j], m[i] }
func (m *timeHeap) Push(x any)        { *m = append(*m, x.(int64)) }
func (m *timeHeap) Pop() any {
	*m = (*m)[:len(*m)-1]
	return nil // returning the time would allocate
}

// add queues d, and reports whether d arrives before all other datagrams.
func (f *flight) add(d datagram) (first bool) {
	at := d.at.UnixNano()
	if f.at == nil {
		f.at = make(map[int64][]datagram)
	}
	others := f.at[at]
	f.at[at] = append(others, d)
	if others != nil { // the heap has this time already
		return false
	}
	heap.Push(&f.times, at)
	return f.times[0] == at
}

// popEarliest removes and returns the datagrams with the earliest arrival time. The queue must not be empty.
func (f *flight) popEarliest() []datagram {
	at := f.times[0]
	landed := f.at[at]
	delete(f.at, at)
	heap.Pop(&f.times)
	return landed
}

// scheduleLocked queues a datagram for delivery at d.at. It starts the goroutine pump, or wakes that goroutine if d is
// due before the datagram for which pump waits.
func (n *Network) scheduleLocked(d datagram) {
	switch first := n.flight.add(d); {
	case !n.pumping:
		n.pumping = true
		go n.pump() // ends when nothing is in flight
	case first:
		select {
		case n.earlier <- struct{}{}:
		default:
		}
	}
}

// pump delivers each datagram in flight at its time.
func (n *Network) pump() {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		n.mu.Lock()
		if len(n.flight.times) == 0 {
			n.pumping = false
			n.mu.Unlock()
			return
		}
		if wait := time.Until(time.Unix(0, n.flight.times[0])); wait > 0 {
			n.mu.Unlock()
			timer.Reset(wait)
			select {
			case <-timer.C:
			case <-n.earlier:
			}
			continue
		}
		due := n.flight.popEarliest()
		n.mu.Unlock()
		for _, d := range due {
			n.deliver(d)
		}
	}
}

// deliver passes a datagram to its socket, or counts it as lost. The caller must not hold n.mu.
func (n *Network) deliver(d datagram) {
	n.mu.Lock()
	held := n.holdLocked(d)
	n.mu.Unlock()
	if held || d.to.enqueue(d) {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stats.Lost++
}
