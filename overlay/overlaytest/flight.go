package overlaytest

import (
	"container/heap"
	"net/netip"
	"time"
)

// datagram is a packet in flight.
type datagram struct {
	at   time.Time
	from netip.AddrPort
	to   *socket
	b    []byte
}

// flight holds the datagrams in flight by arrival time, which thousands share in a large world. The
// zero value is empty.
type flight struct {
	moments moments
	at      map[int64][]datagram // in the order in which they were sent
}

// moments is a heap of Unix nanoseconds, the first on top.
type moments []int64

func (m moments) Len() int           { return len(m) }
func (m moments) Less(i, j int) bool { return m[i] < m[j] }
func (m moments) Swap(i, j int)      { m[i], m[j] = m[j], m[i] }
func (m *moments) Push(x any)        { *m = append(*m, x.(int64)) }
func (m *moments) Pop() any {
	*m = (*m)[:len(*m)-1]
	return nil // or it would allocate
}

// add reports whether d arrives before all others.
func (f *flight) add(d datagram) (first bool) {
	at := d.at.UnixNano()
	if f.at == nil {
		f.at = make(map[int64][]datagram)
	}
	others := f.at[at]
	if f.at[at] = append(others, d); others != nil {
		return false
	}
	heap.Push(&f.moments, at)
	return f.moments[0] == at
}

// land takes out those that arrive first.
func (f *flight) land() []datagram {
	at := f.moments[0]
	landed := f.at[at]
	delete(f.at, at)
	heap.Pop(&f.moments)
	return landed
}

// launchLocked puts a datagram in flight.
func (n *Network) launchLocked(d datagram) {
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
		if len(n.flight.moments) == 0 {
			n.pumping = false
			n.mu.Unlock()
			return
		}
		if wait := time.Until(time.Unix(0, n.flight.moments[0])); wait > 0 {
			n.mu.Unlock()
			timer.Reset(wait)
			select {
			case <-timer.C:
			case <-n.earlier:
			}
			continue
		}
		landed := n.flight.land()
		n.mu.Unlock()
		for _, d := range landed {
			n.deliver(d)
		}
	}
}

func (n *Network) deliver(d datagram) {
	if d.to.take(d) {
		return
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.stats.Lost++
}
