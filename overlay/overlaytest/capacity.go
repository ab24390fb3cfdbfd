package overlaytest

import "time"

// Capacity limits the uplink and the CPU of a host. The zero value has no limits.
//
// The uplink in each direction and the CPU are FIFO queues. A datagram passes the CPU and then the uplink of its sender,
// and the uplink and then the CPU of its receiver. Work that sends no datagram takes no time, and timers are never late.
type Capacity struct {
	// Rate is the rate of the uplink in each direction, in bytes a second with IPv4 and UDP headers; zero means unlimited.
	Rate int
	// Buffer is the longest wait at the uplink. A datagram that would wait longer is lost.
	Buffer time.Duration
	// CPU is the share of a core, such as 0.02; zero means unlimited.
	CPU float64
}

// cpuBuffer is the longest wait for the CPU. It stands for the buffer of a socket.
const cpuBuffer = 5 * time.Second

// underlayHeaders is the length of the IPv4 and UDP headers.
const underlayHeaders = 28

// cpuTime returns the time that one core needs to send or to receive a datagram. The values are estimates. They include
// the work that goes with such a datagram, such as a QUIC handshake or the verification of a record.
func cpuTime(b []byte) time.Duration {
	const initiation, response, gossip, stream = 1, 2, 0x90, 0xB0 // the first byte; see docs/dev/protocol.md
	switch {
	case len(b) == 0:
		return 0
	case b[0] == initiation, b[0] == response, b[0] == stream:
		return 200 * time.Microsecond
	case b[0] == gossip:
		return 100 * time.Microsecond
	}
	return 40 * time.Microsecond
}

// fifo is a queue that serves one datagram at a time.
type fifo struct{ busyUntil time.Time }

// serve adds a datagram that arrives at a time and needs some work. It returns when the datagram leaves, or false if
// the datagram would wait for longer than limit.
func (q *fifo) serve(at time.Time, work, limit time.Duration) (time.Time, bool) {
	if work == 0 {
		return at, true
	}
	wait := max(0, q.busyUntil.Sub(at))
	if wait > limit {
		return at, false
	}
	q.busyUntil = at.Add(wait + work)
	return q.busyUntil, true
}

// bottleneck has the queues of a host with a Capacity. Network.mu guards all fields.
type bottleneck struct {
	Capacity
	cpu, in, out fifo
}

func (c *bottleneck) compute(at time.Time, b []byte) (time.Time, bool) {
	if c.CPU == 0 {
		return at, true
	}
	return c.cpu.serve(at, time.Duration(float64(cpuTime(b))/c.CPU), cpuBuffer)
}

func (c *bottleneck) transmit(q *fifo, at time.Time, b []byte) (time.Time, bool) {
	if c.Rate == 0 {
		return at, true
	}
	return q.serve(at, time.Duration(len(b)+underlayHeaders)*time.Second/time.Duration(c.Rate), c.Buffer)
}

// SetCapacity replaces the limits of the host. A link of SetDistances with more than a delay ignores the wait at the sender.
// The invariants of a World do not know of these limits, so a gateway must not consider a slow peer down.
func (h *Host) SetCapacity(c Capacity) {
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	h.bottleneck.Capacity = c
}

// Backlog returns the longest time for which a datagram would now wait in one of the host's queues.
func (h *Host) Backlog() time.Duration {
	h.network.mu.Lock()
	defer h.network.mu.Unlock()
	c := &h.bottleneck
	return max(0, time.Until(c.cpu.busyUntil), time.Until(c.in.busyUntil), time.Until(c.out.busyUntil))
}

// departLocked returns how long a datagram takes to leave its sender, or false if a queue is full.
func (h *Host) departLocked(b []byte, now time.Time) (time.Duration, bool) {
	c := &h.bottleneck
	at, kept := c.compute(now, b)
	if kept {
		at, kept = c.transmit(&c.out, at, b)
	}
	return at.Sub(now), kept
}

// stage is how far a datagram has come at its receiver.
type stage uint8

const (
	beforeUplink stage = iota
	beforeCPU
	atSocket
)

// holdLocked takes a datagram that has arrived through the queues of its receiver. It reports whether a queue has kept or
// dropped the datagram. A kept datagram is in flight again until its next stage.
func (n *Network) holdLocked(d datagram) bool {
	c := &d.to.host.bottleneck
	if c.Capacity == (Capacity{}) || n.sockets[d.to.local] != d.to { // Nothing waits for a closed socket.
		return false
	}
	now := time.Now()
	for d.stage < atSocket {
		var kept bool
		if d.stage == beforeUplink {
			d.at, kept = c.transmit(&c.in, now, d.b)
		} else {
			d.at, kept = c.compute(now, d.b)
		}
		d.stage++
		if !kept {
			n.stats.Lost++
			return true
		}
		if d.at.After(now) {
			n.scheduleLocked(d)
			return true
		}
	}
	return false
}
