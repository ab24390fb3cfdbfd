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
}

// RelayTraffic is the traffic that this gateway relayed from one gateway to another.
type RelayTraffic struct {
	From, To       trust.GatewayID
	Bytes, Packets uint64
	Last           time.Time
}

const (
	// forwardedFor is how long an idle pair is remembered: longer than the probe interval of a path in
	// use.
	forwardedFor = 2 * time.Minute
	// forwardBurst is the burst of a gateway, in seconds of its rate.
	forwardBurst = 0.25
)

// forwarder relays datagrams between other gateways.
type forwarder struct {
	mu      sync.Mutex // guards all below
	limits  *RelayLimits
	senders map[trust.GatewayID]*sender
	pruned  time.Time
}

// sender is a gateway whose datagrams are relayed.
type sender struct {
	used float64 // bytes above the rate
	at   time.Time
	to   map[trust.GatewayID]*pair
}

// pair is the traffic from one gateway to another, and the egress.Sink of its queue.
type pair struct {
	RelayTraffic // guarded by forwarder.mu, but for From and To
	port         *Port
	queue        *egress.Outlet
}

// Relay enables relaying between other gateways within limits; nil disables it. Safe for concurrent
// use.
func (p *Port) Relay(limits *RelayLimits) {
	p.forwarder.mu.Lock()
	defer p.forwarder.mu.Unlock()
	p.forwarder.limits = limits
}

// RelayTraffic returns the traffic relayed in the last minutes, in the order of names. Safe for concurrent
// use.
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

// prune forgets idle senders. The caller holds mu.
func (c *forwarder) prune(now time.Time) {
	c.pruned = now
	for id, s := range c.senders {
		for to, pair := range s.to {
			if now.Sub(pair.Last) > forwardedFor {
				delete(s.to, to)
			}
		}
		if len(s.to) == 0 {
			delete(c.senders, id)
		}
	}
}

// admit counts a datagram and returns its pair, or nil if it is not relayed.
func (p *Port) admit(from, to trust.GatewayID, size int, now time.Time) *pair {
	c := &p.forwarder
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.limits == nil {
		p.counters.relayRefused.Add(1)
		return nil
	}
	if now.Sub(c.pruned) > forwardedFor {
		c.prune(now)
	}
	s := c.senders[from]
	if s == nil {
		s = &sender{at: now, to: make(map[trust.GatewayID]*pair)}
		if c.senders == nil {
			c.senders = make(map[trust.GatewayID]*sender)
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
		r = &pair{RelayTraffic: RelayTraffic{From: from, To: to}, port: p}
		r.queue = p.egress.NewOutlet(r)
		s.to[to] = r
	}
	s.used += float64(size)
	r.Bytes += uint64(size)
	r.Packets++
	r.Last = now
	return r
}

// forward relays a datagram if there is a direct path to its receiver. Data is queued with the rest of its batch. Probes
// and handshakes leave at once, through a send buffer that the data cannot fill.
func (p *Port) forward(e *envelopes, b []byte, from, to trust.GatewayID, tos byte) {
	if e.pair == nil || e.pair.To != to {
		if _, ok := p.direct(to); !ok {
			p.counters.relayNoPath.Add(1)
			return
		}
	}
	if e.now.IsZero() {
		e.now = time.Now()
	}
	r := p.admit(from, to, len(b)-relayAt, e.now)
	switch {
	case r == nil:
	case !isData(b):
		if r.write([][]byte{b}, udp.Options{TOS: tos, Flow: flowOf(from) + 1}) == 0 {
			p.counters.sendBufferFull.Add(1)
		}
	default:
		if e.pair != r || e.tos != tos {
			e.release()
		}
		e.pair = r
		e.tos = tos
		e.list = append(e.list, b)
	}
}

// release queues the datagrams that forward has collected. The flows within them cannot be told apart.
func (e *envelopes) release() {
	if len(e.list) > 0 {
		e.pair.queue.Send(e.list, 0, e.tos)
		clear(e.list)
		e.list = e.list[:0]
	}
}

func (r *pair) Write(datagrams [][]byte, tos byte) int {
	return r.write(datagrams, udp.Options{Class: udp.Queued, TOS: tos, Flow: flowOf(r.From)})
}

func (r *pair) write(datagrams [][]byte, o udp.Options) (taken int) {
	c := &r.port.counters
	next, ok := r.port.direct(r.To)
	if !ok {
		c.relayNoPath.Add(uint64(len(datagrams)))
		return len(datagrams)
	}
	if o.TOS&udp.ECNMask == udp.CE && !next.carriesECN() { // the receiver learns of the congestion by the loss
		c.congestionMark.Add(uint64(len(datagrams)))
		return len(datagrams)
	}
	e := manyEnvelopes.Get().(*envelopes)
	defer e.put()
	result, _ := r.port.sendLeg(e, datagrams, next, o) // counted
	c.relayed.Add(uint64(result.Taken - result.Lost))
	c.sendErrors.Add(uint64(result.Lost))
	return result.Taken
}

func (r *pair) Wait() {
	if next, ok := r.port.direct(r.To); ok {
		r.port.sock.wait(next.endpoint, flowOf(r.From))
	}
}

func (*pair) Overhead() int { return overheadV6 }
