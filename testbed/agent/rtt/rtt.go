// Package rtt measures the round-trip time to other nodes, with ICMP echo.
//
// A Prober follows the RTT to a few nodes closely, because the node's agent subtracts that real RTT from the delay that
// it emulates. Survey measures the RTT to all nodes at long intervals, for the agent's report.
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
	window      = 8 // the number of samples that are kept, so the RTT follows a route change within as many seconds
	minSamples  = 3 // RTT returns 0 until a node has so many samples
	interval    = time.Second
	timeout     = 2 * time.Second
	idleTimeout = 30 * time.Second // a node is probed for so long after the last call of RTT
	maxJitter   = time.Millisecond // see typical; an emulated RTT may always miss its target by this much
)

// Prober probes the nodes whose RTT is requested.
type Prober struct {
	ctx   context.Context
	mu    sync.Mutex
	nodes map[netip.Addr]*node
}

// node has the measurements of one address. Prober.mu guards its fields.
type node struct {
	requested time.Time       // the last call of RTT for this node
	samples   []time.Duration // the latest RTTs, oldest first
	err       error           // the result of the last probe
}

// NewProber returns a prober that works until ctx ends.
func NewProber(ctx context.Context) *Prober {
	return &Prober{ctx: ctx, nodes: make(map[netip.Addr]*node)}
}

// RTT returns the round-trip time to an address. The first call starts the probes. Until there are enough samples, RTT
// returns 0, and the error of the last probe. A node that stops answering keeps its last value.
func (p *Prober) RTT(address netip.Addr) (time.Duration, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n := p.nodes[address]
	if n == nil {
		n = new(node)
		p.nodes[address] = n
		go p.probe(address, n)
	}
	n.requested = time.Now()
	if len(n.samples) < minSamples {
		return 0, n.err
	}
	return typical(n.samples), nil
}

// typical returns the median, but at most maxJitter above the lowest sample. A greater excess is queueing delay, which must
// not count. The agent would subtract it from the added delay, and the emulated RTT would fall below its target when the
// queue drains.
func typical(samples []time.Duration) time.Duration {
	sorted := slices.Sorted(slices.Values(samples))
	return min(sorted[len(sorted)/2], sorted[0]+maxJitter)
}

// probe pings a node without pauses until the window is full, and then once in each interval. It removes the node and
// returns when the node's RTT is not requested any more, or when p.ctx ends.
func (p *Prober) probe(address netip.Addr, n *node) {
	for {
		sample, err := ping(address)
		p.mu.Lock()
		n.err = err
		if err == nil {
			n.samples = append(n.samples[max(0, len(n.samples)+1-window):], sample) // a full window drops its oldest sample
		}
		filling := err == nil && len(n.samples) < window
		done := time.Since(n.requested) > idleTimeout || p.ctx.Err() != nil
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

// ping sends one ICMP echo request, and returns the time until its reply. It uses a connected raw socket, which gets only
// the packets from that address.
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
		if m, parseErr := icmp.ParseMessage(reply.Protocol(), buf[:n]); parseErr == nil && m.Type == reply {
			if got, ok := m.Body.(*icmp.Echo); ok && got.ID == echo.ID && got.Seq == echo.Seq {
				return elapsed, nil
			}
		}
	}
	return 0, fmt.Errorf("%s does not answer ICMP echo", address)
}
