package link

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// RelayLimits bound the traffic that this gateway relays for others.
type RelayLimits struct {
	// Rate is how many bytes a second are accepted from each gateway.
	Rate float64
	// Pairs is how many others each gateway may send to.
	Pairs int
	// OwnOrganisation refuses the datagrams from and to the gateways of other organisations.
	OwnOrganisation bool
}

// RelayTraffic is the traffic that this gateway relayed from one gateway to another.
type RelayTraffic struct {
	From, To       trust.GatewayID
	Bytes, Packets uint64
	Last           time.Time
}

const (
	// pairIdleTimeout is how long an idle pair is remembered. It exceeds the probe interval of a path in use.
	pairIdleTimeout = 2 * time.Minute
	// forwardBurst is the burst that a sending gateway is allowed, in seconds of its rate.
	forwardBurst = 0.25
)

// forwarder has the limits and the accounting with which this gateway acts as a relay between other gateways.
//
// Port.receiveRelayed authenticates a datagram for another gateway, and passes it to Port.forward. That method charges
// the datagram to its sender's limits, and queues it for its pair, which is the sender and the receiver. Each pair has its
// own egress queue, so that a slow receiver delays no other pair. relayPair.write finally sends the datagram on the second leg.
type forwarder struct {
	mu      sync.Mutex   // guards all below
	limits  *RelayLimits // nil if this gateway is no relay
	senders map[trust.GatewayID]*relaySender
	pruned  time.Time // when prune last ran
}

// relaySender is a gateway whose datagrams are relayed. A leaky bucket limits its rate.
type relaySender struct {
	used float64                        // the level of the bucket, in bytes
	at   time.Time                      // when the level was last updated
	to   map[trust.GatewayID]*relayPair // by receiver
}

// relayPair is the traffic from one gateway to another, and the egress.Sink of the queue for that traffic.
type relayPair struct {
	RelayTraffic // guarded by forwarder.mu, but for From and To
	port         *Port
	queue        *egress.Outlet
}

// SetRelayLimits enables relaying between other gateways within limits; nil disables it. Safe for concurrent
// use.
func (p *Port) SetRelayLimits(limits *RelayLimits) {
	p.forwarder.mu.Lock()
	defer p.forwarder.mu.Unlock()
	p.forwarder.limits = limits
}

// RelayTraffic returns the traffic of the pairs that were active in the last minutes, sorted by sender and receiver.
// Safe for concurrent use.
func (p *Port) RelayTraffic() []RelayTraffic {
	c := &p.forwarder
	c.mu.Lock()
	defer c.mu.Unlock()
	c.prune(time.Now())
	var out []RelayTraffic
	for _, s := range c.senders {
		for _, pair := range s.to {
			out = append(out, pair.RelayTraffic)
		}
	}
	slices.SortFunc(out, func(a, b RelayTraffic) int {
		return cmp.Or(slices.Compare(a.From[:], b.From[:]), slices.Compare(a.To[:], b.To[:]))
	})
	return out
}

// prune forgets idle pairs, and senders without a pair. The caller holds mu.
func (c *forwarder) prune(now time.Time) {
	c.pruned = now
	for id, s := range c.senders {
		for to, pair := range s.to {
			if now.Sub(pair.Last) > pairIdleTimeout {
				delete(s.to, to)
			}
		}
		if len(s.to) == 0 {
			delete(c.senders, id)
		}
	}
}

// admitRelayed charges a datagram to the sender's limits, and returns the datagram's pair. If relaying is off or a limit
// is exceeded, it counts the drop and returns nil. foreign says that the sender or the receiver is of another organisation.
func (p *Port) admitRelayed(from, to trust.GatewayID, foreign bool, size int, now time.Time) *relayPair {
	c := &p.forwarder
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.limits == nil || (foreign && c.limits.OwnOrganisation) {
		p.counters.relayRefused.Add(1)
		return nil
	}
	if now.Sub(c.pruned) > pairIdleTimeout {
		c.prune(now)
	}
	s := c.senders[from]
	if s == nil {
		s = &relaySender{at: now, to: make(map[trust.GatewayID]*relayPair)}
		if c.senders == nil {
			c.senders = make(map[trust.GatewayID]*relaySender)
		}
		c.senders[from] = s
	}
	s.used = max(0, s.used-now.Sub(s.at).Seconds()*c.limits.Rate)
	s.at = now
	r := s.to[to]
	overRate := s.used+float64(size) > c.limits.Rate*forwardBurst
	tooManyPairs := !overRate && r == nil && len(s.to) >= c.limits.Pairs
	if overRate || tooManyPairs {
		p.counters.relayLimited.Add(1)
		return nil
	}
	if r == nil {
		r = &relayPair{RelayTraffic: RelayTraffic{From: from, To: to}, port: p}
		r.queue = p.egress.NewOutlet(r)
		s.to[to] = r
	}
	s.used += float64(size)
	r.Bytes += uint64(size)
	r.Packets++
	r.Last = now
	return r
}

// forward relays a datagram if there is a path without a relay to its receiver. e is the state of the received batch.
//
// Consecutive data of one pair and TOS byte is collected in e.list, and queued in one call; the caller queues the rest
// at the end of the batch. Probes and handshakes leave at once, through a send buffer that the data cannot fill.
func (p *Port) forward(e *relayBatch, b []byte, from, to trust.GatewayID, tos byte) {
	if e.receiver == nil || e.receiver.id != to { // else the path was checked earlier in this batch
		next, ok := p.directLeg(to)
		if !ok {
			p.counters.relayNoPath.Add(1)
			return
		}
		e.receiver = next.peer
	}
	if e.now.IsZero() {
		e.now = time.Now()
	}
	foreign := e.owner.peer.foreign.Load() || e.receiver.foreign.Load()
	r := p.admitRelayed(from, to, foreign, len(b)-relayAt, e.now)
	switch {
	case r == nil: // admitRelayed has counted the drop
	case !isData(b):
		// Each Flow has its own send buffer, and the pair's data uses flowOf(from).
		if r.write([][]byte{b}, udp.Options{TOS: tos, Flow: flowOf(from) + 1}) == 0 {
			p.counters.sendBufferFull.Add(1)
		}
	default:
		if e.pair != r || e.tos != tos {
			e.queueCollected()
		}
		e.pair = r
		e.tos = tos
		e.list = append(e.list, b)
	}
}

// queueCollected queues the datagrams that forward has collected. They count as one flow, because the inner flows are
// encrypted.
func (e *relayBatch) queueCollected() {
	if len(e.list) > 0 {
		e.pair.queue.Send(e.list, 0, e.tos)
		clear(e.list)
		e.list = e.list[:0]
	}
}

// Write implements egress.Sink.
func (r *relayPair) Write(datagrams [][]byte, tos byte) int {
	return r.write(datagrams, udp.Options{Class: udp.Queued, TOS: tos, Flow: flowOf(r.From)})
}

// write authenticates datagrams for the leg to the pair's receiver, and sends them. Datagrams that it drops count as taken.
func (r *relayPair) write(datagrams [][]byte, o udp.Options) (taken int) {
	c := &r.port.counters
	next, ok := r.port.directLeg(r.To)
	if !ok {
		c.relayNoPath.Add(uint64(len(datagrams)))
		return len(datagrams)
	}
	if o.TOS&udp.ECNMask == udp.CE && !next.carriesECN() { // the mark would be lost, so a drop signals the congestion
		c.congestionMark.Add(uint64(len(datagrams)))
		return len(datagrams)
	}
	e := relayBatches.Get().(*relayBatch)
	defer e.recycle()
	result, _ := r.port.sendLeg(e, datagrams, next, o) // result.Lost covers the error
	c.relayed.Add(uint64(result.Taken - result.Lost))
	c.sendErrors.Add(uint64(result.Lost))
	return result.Taken
}

// Wait implements egress.Sink.
func (r *relayPair) Wait() {
	if next, ok := r.port.directLeg(r.To); ok {
		r.port.sock.wait(next.endpoint, flowOf(r.From))
	}
}

// Overhead implements egress.Sink. The leg counts as IPv6.
func (*relayPair) Overhead() int { return overheadV6 }
