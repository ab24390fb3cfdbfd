// Package rtt measures the round-trip time to other nodes, with ICMP echo.
package rtt

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/net/ipv6"
)

const (
	window     = 8 // samples, so the RTT follows a route change within as many seconds
	minSamples = 3
	interval   = time.Second
	timeout    = 2 * time.Second
	unused     = 30 * time.Second // a node is probed for so long after the last call of RTT
	maxJitter  = time.Millisecond // the least tolerance of a target delay
)

// Prober probes the nodes whose RTT is requested.
type Prober struct {
	ctx   context.Context
	mu    sync.Mutex
	nodes map[netip.Addr]*node
}

type node struct {
	requested time.Time
	samples   []time.Duration
	err       error // of the last probe
}

// NewProber returns a prober that works until ctx ends.
func NewProber(ctx context.Context) *Prober {
	return &Prober{ctx: ctx, nodes: make(map[netip.Addr]*node)}
}

// RTT returns the round-trip time to an address. It is 0 until there are enough samples, with an error if probes fail.
// A node that stops answering keeps its last value.
func (p *Prober) RTT(address netip.Addr) (time.Duration, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := p.nodes[address]
	if n == nil {
		n = new(node)
		p.nodes[address] = n
		go p.probe(address, n)
	}
	if n.requested = time.Now(); len(n.samples) < minSamples {
		return 0, n.err
	}
	return typical(n.samples), nil
}

// typical returns the median, but at most maxJitter above the lowest sample. More than that is a queue: subtracted from
// a delay, it would put the RTT below its target when the queue drains.
func typical(samples []time.Duration) time.Duration {
	sorted := slices.Sorted(slices.Values(samples))
	return min(sorted[len(sorted)/2], sorted[0]+maxJitter)
}

// probe fills the window with one probe after the other, and then sends one at each interval.
func (p *Prober) probe(address netip.Addr, n *node) {
	for {
		sample, err := ping(address)
		p.mu.Lock()
		if n.err = err; err == nil {
			n.samples = append(n.samples[max(0, len(n.samples)+1-window):], sample)
		}
		filling, done := err == nil && len(n.samples) < window, time.Since(n.requested) > unused || p.ctx.Err() != nil
		if done {
			delete(p.nodes, address)
		}
		p.mu.Unlock()
		if done {
			return
		} else if !filling {
			time.Sleep(interval)
		}
	}
}

// ping uses a connected raw socket, which gets only the packets of that address.
func ping(address netip.Addr) (time.Duration, error) {
	network, request, reply := "ip4:icmp", icmp.Type(ipv4.ICMPTypeEcho), icmp.Type(ipv4.ICMPTypeEchoReply)
	if address.Is6() {
		network, request, reply = "ip6:ipv6-icmp", ipv6.ICMPTypeEchoRequest, ipv6.ICMPTypeEchoReply
	}
	conn, err := net.DialIP(network, nil, &net.IPAddr{IP: address.AsSlice()})
	if err != nil {
		return 0, err
	}
	defer conn.Close()
	echo := &icmp.Echo{ID: rand.N(1 << 16), Seq: rand.N(1 << 16)}
	packet, err := (&icmp.Message{Type: request, Body: echo}).Marshal(nil)
	if err != nil {
		return 0, err
	}
	_ = conn.SetDeadline(time.Now().Add(timeout)) // fails only after Close
	buf := make([]byte, 128)
	sent := time.Now()
	_, err = conn.Write(packet)
	for err == nil {
		var n int
		n, _, err = conn.ReadFrom(buf) // unlike Read, it removes the IPv4 header
		elapsed := time.Since(sent)
		if m, bad := icmp.ParseMessage(reply.Protocol(), buf[:n]); bad == nil && m.Type == reply {
			if got, ok := m.Body.(*icmp.Echo); ok && got.ID == echo.ID && got.Seq == echo.Seq {
				return elapsed, nil
			}
		}
	}
	return 0, fmt.Errorf("%s does not answer ICMP echo", address)
}
