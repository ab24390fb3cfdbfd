package smoketest

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"syscall"
	"time"
)

// How probes are sent.
const (
	echoEvery  = 200 * time.Millisecond
	echoLinger = time.Second // after everything is known, for those who are later
	maxReplies = 100_000
)

// network is what packets go through.
type network interface {
	send(b []byte, to netip.Addr) error
	// receive waits for a packet for a short while; nil means that none came.
	receive() ([]byte, error)
	close() error
}

// try exchanges packets until each peer has answered, and knows that this node
// has answered it, or until time is up.
func (e *Echo) try(ctx context.Context) []Fault {
	n, err := openNetwork(e.Own.Is4())
	if err != nil {
		return []Fault{{What: WhatEcho, Text: fmt.Sprintf("packets cannot be sent: %v", err)}}
	}
	defer n.close() //nolint:errcheck // nothing is kept in it
	return newExchange(e, n).run(ctx)
}

// exchange is an Echo in progress.
type exchange struct {
	*Echo
	network network
	peers   map[netip.Addr]*echoPeer
	seq     uint32
	replies int
}

// echoPeer is what is known of a peer.
type echoPeer struct {
	Peer
	small, full bool // it has answered such a packet
	heard       bool // a packet of it came
	done        bool // it says that it has heard this node
	err         error
}

func newExchange(e *Echo, n network) *exchange {
	x := &exchange{Echo: e, network: n, peers: map[netip.Addr]*echoPeer{}}
	for _, p := range e.Peers {
		x.peers[p.Addr] = &echoPeer{Peer: p}
	}
	return x
}

func (x *exchange) run(ctx context.Context) []Fault {
	began := time.Now()
	var next, complete time.Time
	for ctx.Err() == nil && time.Since(began) < x.Wait {
		now := time.Now()
		if !now.Before(next) {
			x.probe()
			next = now.Add(echoEvery)
		}
		switch {
		case !x.complete():
		case complete.IsZero():
			complete = now
		case now.Sub(complete) > echoLinger:
			return nil
		}
		b, err := x.network.receive()
		if err != nil {
			return []Fault{{What: WhatEcho, Text: fmt.Sprintf("packets cannot be received: %v", err)}}
		}
		for _, single := range apart(b) {
			x.take(single)
		}
	}
	return x.faults()
}

// complete reports whether nothing more can be learnt.
func (x *exchange) complete() bool {
	for _, p := range x.peers {
		if !p.full || !p.done {
			return false
		}
	}
	return true
}

// probe sends each peer a packet of full size, and a small one as long as the
// full one is not answered.
func (x *exchange) probe() {
	for _, p := range x.peers {
		sizes := []int{x.Size}
		if !p.full {
			sizes = append(sizes, smallEcho)
		}
		for _, size := range sizes {
			x.seq++
			err := x.send(packet{to: p.Addr, kind: kindProbe, done: p.full, size: size, seq: x.seq})
			if size == x.Size {
				p.err = err
			}
		}
	}
}

func (x *exchange) send(p packet) error {
	p.from = x.Own
	return x.network.send(p.bytes(x.Key), p.to)
}

// take takes what was received. Only what a peer has signed counts, and a probe
// gets an answer of its own size.
func (x *exchange) take(b []byte) {
	in, err := parsePacket(b, x.Key)
	peer := x.peers[in.from]
	if err != nil || peer == nil || in.to != x.Own {
		return
	}
	peer.heard = true
	peer.done = peer.done || in.done
	switch in.kind {
	case kindProbe:
		if x.replies++; x.replies <= maxReplies {
			x.send(packet{to: in.from, kind: kindReply, done: peer.full, size: in.size, seq: in.seq}) //nolint:errcheck // the next one may pass
		}
	case kindReply:
		peer.full = peer.full || in.size == x.Size
		peer.small = true
	}
}

// faults names the peers that have not answered, in their order.
func (x *exchange) faults() []Fault {
	var out []Fault
	for _, p := range x.Peers {
		if peer := x.peers[p.Addr]; !peer.full {
			out = append(out, Fault{What: WhatEcho, Peer: p.Name, Text: fmt.Sprintf("from %s to %s: %s", x.Own, p.Addr, peer.why(x.Size))})
		}
	}
	return out
}

// why says what is known about the silence of a peer.
func (p *echoPeer) why(size int) string {
	switch {
	case errors.Is(p.err, syscall.EMSGSIZE):
		return fmt.Sprintf("a packet of %d bytes is too long for the link", size)
	case p.err != nil:
		return fmt.Sprintf("a packet of %d bytes cannot be sent: %v", size, p.err)
	case p.small:
		return fmt.Sprintf("packets of %d bytes are answered, and none of %d", smallEcho, size)
	case p.heard:
		return "packets from the peer arrive, but none reaches it"
	}
	return "no packet is answered, and none arrives from the peer"
}
