package link

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/identity/trust"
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
	to   map[trust.GatewayID]*RelayTraffic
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
			out = append(out, *pair)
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

// verdict is the decision about a datagram to relay.
type verdict int

const (
	forwards verdict = iota
	refuses          // this gateway is no relay
	exceeded         // the sender is above its limits
)

// admit decides about a datagram and counts it.
func (c *forwarder) admit(from, to trust.GatewayID, size int, now time.Time) verdict {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.limits == nil {
		return refuses
	}
	if now.Sub(c.pruned) > forwardedFor {
		c.prune(now)
	}
	s := c.senders[from]
	if s == nil {
		s = &sender{at: now, to: make(map[trust.GatewayID]*RelayTraffic)}
		if c.senders == nil {
			c.senders = make(map[trust.GatewayID]*sender)
		}
		c.senders[from] = s
	}
	s.used = max(0, s.used-now.Sub(s.at).Seconds()*c.limits.Rate)
	s.at = now
	pair := s.to[to]
	if s.used+float64(size) > c.limits.Rate*forwardBurst || pair == nil && len(s.to) >= c.limits.Pairs {
		return exceeded
	}
	if pair == nil {
		pair = &RelayTraffic{From: from, To: to}
		s.to[to] = pair
	}
	s.used += float64(size)
	pair.Bytes += uint64(size)
	pair.Packets++
	pair.Last = now
	return forwards
}

// forward relays a datagram if there is a direct path to its receiver. It is sent with the rest of its
// batch.
func (p *Port) forward(e *envelopes, b []byte, from *peer, to trust.GatewayID, tos byte) {
	c := &p.counters
	if e.next.peer == nil || e.next.peer.id != to {
		next, ok := p.direct(to)
		if !ok {
			c.relayNoPath.Add(1)
			return
		}
		e.next = next
	}
	if e.now.IsZero() {
		e.now = time.Now()
	}
	switch p.forwarder.admit(from.id, to, len(b)-relayAt, e.now) {
	case refuses:
		c.relayRefused.Add(1)
		return
	case exceeded:
		c.relayLimited.Add(1)
		return
	case forwards:
	}
	if _, tls := e.next.endpoint.(*tlsEndpoint); tls || !e.next.peer.endpoint.ecn.Load() {
		if tos&udp.ECNMask == udp.CE { // the receiver learns of the congestion by the loss
			c.congestionMark.Add(1)
			return
		}
		tos &^= udp.ECNMask
	}
	how := udp.Options{TOS: tos, Flow: flowOf(from.id)}
	if !isData(b) {
		how.Flow++ // probes and handshakes have a buffer that the sender's data cannot fill
	}
	p.address(e, b, e.next, from.id, to)
	if e.to != e.next.endpoint || e.how != how {
		p.release(e)
	}
	e.to, e.how = e.next.endpoint, how
	e.list = append(e.list, b)
}

// release sends the datagrams queued for relaying.
func (p *Port) release(e *envelopes) {
	if len(e.list) == 0 {
		return
	}
	r, _ := p.sock.write(e.list, e.to, e.how) // counted
	p.counters.relayed.Add(uint64(r.Taken - r.Lost))
	p.counters.sendErrors.Add(uint64(r.Lost))
	p.counters.sendBufferFull.Add(uint64(len(e.list) - r.Taken))
	clear(e.list)
	e.list = e.list[:0]
}
