//go:build linux

package netlab

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"sync"
	"time"
)

// Pulse is a steady flow of datagrams from one host to another and back. It shows what an
// event costs: how many get lost, and for how long.
type Pulse struct {
	near, far net.PacketConn
	stop      chan struct{}
	sender    sync.WaitGroup
	readers   sync.WaitGroup

	mu       sync.Mutex // guards all below
	sent     uint64
	newest   uint64 // that came back, counted from 1
	answered map[uint64]bool
	last     time.Time
	gap      time.Duration
}

// Beats are what became of a Pulse.
type Beats struct {
	Sent, Lost int
	// Gap is the longest time in which none came back, from the start on.
	Gap time.Duration
}

// StartPulse sends a datagram after each pause, until Stop.
func (w *World) StartPulse(ctx context.Context, from, to string, pause time.Duration) (*Pulse, error) {
	far, err := w.Host(to).ListenPacket(ctx, "udp", netip.AddrPortFrom(w.Host(to).Addr(), 0).String())
	if err != nil {
		return nil, err
	}
	near, err := w.Host(from).ListenPacket(ctx, "udp4", "0.0.0.0:0")
	if err != nil {
		return nil, errors.Join(err, far.Close())
	}
	p := &Pulse{near: near, far: far, stop: make(chan struct{}), answered: make(map[uint64]bool), last: time.Now()}
	// All end in Stop. What cannot be sent is lost, and counted so.
	p.readers.Go(func() { eachDatagram(far, func(b []byte, from net.Addr) { _, _ = far.WriteTo(b, from) }) })
	p.readers.Go(func() { eachDatagram(near, p.back) })
	p.sender.Go(func() {
		for tick := time.Tick(pause); ; {
			p.mu.Lock()
			p.sent++
			b := binary.BigEndian.AppendUint64(nil, p.sent)
			p.mu.Unlock()
			_, _ = near.WriteTo(b, far.LocalAddr())
			select {
			case <-p.stop:
				return
			case <-tick:
			}
		}
	})
	return p, nil
}

func eachDatagram(c net.PacketConn, f func([]byte, net.Addr)) {
	for b := make([]byte, 8); ; {
		_, from, err := c.ReadFrom(b)
		if err != nil {
			return
		}
		f(b, from)
	}
}

func (p *Pulse) back(b []byte, _ net.Addr) {
	p.mu.Lock()
	defer p.mu.Unlock()
	n, now := binary.BigEndian.Uint64(b), time.Now()
	p.answered[n], p.newest = true, max(p.newest, n)
	p.gap, p.last = max(p.gap, now.Sub(p.last)), now
}

// Await returns when a datagram has come back that was sent after the call.
func (p *Pulse) Await(ctx context.Context) error {
	p.mu.Lock()
	sent := p.sent
	p.mu.Unlock()
	return poll(ctx, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.newest > sent
	})
}

// pulseGrace is how long Stop waits for the datagrams in flight. It must exceed any RTT, or they count as lost.
const pulseGrace = 10 * time.Second

// Stop ends it. Call it once.
func (p *Pulse) Stop() Beats {
	close(p.stop)
	p.sender.Wait()
	end := time.Now()
	ctx, cancel := context.WithTimeout(context.Background(), pulseGrace)
	defer cancel()
	_ = poll(ctx, func() bool { // else they are lost
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.newest == p.sent
	})
	_, _ = p.near.Close(), p.far.Close() // datagrams leave nothing behind
	p.readers.Wait()
	return Beats{Sent: int(p.sent), Lost: int(p.sent) - len(p.answered), Gap: max(p.gap, end.Sub(p.last))}
}

// poll returns when something is so, or the error of ctx.
func poll(ctx context.Context, so func() bool) error {
	for !so() {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(5 * time.Millisecond):
		}
	}
	return nil
}
