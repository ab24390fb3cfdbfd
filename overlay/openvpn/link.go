package openvpn

import (
	"context"
	"net/netip"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

// link is one connection of an Endpoint, from the opening of the sockets to the next restart. The transport carries
// the outer packets, and the channel authenticates them and has the keys. The link adds keepalive, compression framing
// and fragmentation. Its send path is in send.go, and its receive path is in receive.go.
type link struct {
	endpoint  *Endpoint
	transport transport
	channel   channel
	fixedPeer netip.AddrPort // the only source that is accepted over UDP; if invalid, any source is accepted
	lastPeer  path           // Config.LastPeer; set only in the first connection over UDP

	ended        chan error    // capacity 1: the first reason to end
	wake         chan struct{} // capacity 1: runTimers must compute its next deadline again
	lastReceived atomic.Int64  // when the last authentic packet arrived, in nanoseconds since began
	lastSent     atomic.Int64  // when the last data packet was sent, in nanoseconds since began
	began        time.Time
	up           atomic.Bool  // the peer has authenticated
	mss          atomic.Int64 // the limit for the TCP segments in IPv4 packets, or 0

	// These two flags detect a peer whose compression or fragment setting differs. Both are false before the first payload.
	readable   atomic.Bool // a payload of the peer had the configured framing
	unreadable atomic.Bool // payloads have arrived, and all had another framing

	fragMu sync.Mutex
	frags  reassembler // guarded by fragMu
	seq    uint8       // guarded by fragMu: the sequence number of the last payload that was sent in fragments

	// Packets must reach the transport in the order of their IDs, because the peer drops packets that fall behind its
	// replay window. A goroutine therefore holds sendMu from the encryption until the transport has taken the packets.
	sendMu        sync.Mutex
	workers       *workerPool // guarded by sendMu; nil with one CPU or with fragmentation
	messageBuffer sendBuffer  // guarded by sendMu: the scratch memory of flushMessages

	messagesMu  sync.Mutex
	messages    [][]byte    // guarded by messagesMu: pings and OCC messages that wait for sendMu
	hasMessages atomic.Bool // messages is not empty
}

// channel is what differs between static key mode and TLS mode.
type channel interface {
	// receive authenticates one packet. payload is the content of a data packet, and lies within p.
	// heard reports whether the packet proves that the peer is alive. err is a Reason.
	receive(from path, p []byte) (payload []byte, heard bool, err error)
	// sendTarget returns the path and the key for data packets. The result is false while the channel cannot send.
	sendTarget() (*sendTarget, bool)
	// tick runs the timers that are due, and returns the time of the next call. The zero time means never.
	tick(now time.Time) time.Time
	// notifyExit sends the exit notification of the mode, within a second.
	notifyExit()
	// stop ends the goroutines of the channel and waits for them.
	stop()
}

// newLink opens the sockets of a connection. attempt selects among the addresses of a remote name.
func (e *Endpoint) newLink(ctx context.Context, attempt int) (*link, error) {
	remote, err := e.remote.find(ctx, &e.cfg, attempt)
	if err != nil {
		return nil, err
	}
	tr, err := openTransport(ctx, &e.cfg, remote)
	if err != nil {
		return nil, err
	}
	l := e.linkOver(tr)
	// The workers seal exactly one packet for each payload, so they cannot fragment.
	if e.cfg.Fragment == 0 {
		l.workers = newWorkerPool(e.cfg.Framing, runtime.GOMAXPROCS(0))
	}
	if e.cfg.Transport == UDP && !e.cfg.Float {
		l.fixedPeer = tr.peer().addr
	}
	if e.cfg.Transport == UDP && !e.contacted.Swap(true) { // only the endpoint's first connection uses LastPeer
		l.lastPeer.addr = e.cfg.LastPeer
	}
	l.lastSent.Store(-int64(time.Hour)) // the first ping is due at once
	if e.cfg.TLS != nil {
		l.channel, err = newPointToPoint(l)
	} else {
		cipher, _ := cipherSpecOf(e.cfg.Static.Cipher) // Validate has checked the name
		l.setMSS(agreement{cipher: cipher})
		l.channel, err = newStaticChannel(l)
	}
	if err != nil {
		tr.close()
		return nil, err
	}
	return l, nil
}

// linkOver returns a link that has no channel yet.
func (e *Endpoint) linkOver(tr transport) *link {
	return &link{
		endpoint: e, transport: tr, began: time.Now(),
		ended: make(chan error, 1), wake: make(chan struct{}, 1),
		frags: reassembler{max: e.cfg.MTU + mtuSlack + 8},
	}
}

// peer returns where to send before the peer has authenticated. The path is invalid if the peer must send first.
func (l *link) peer() path {
	if configured := l.transport.peer(); configured.valid() {
		return configured
	}
	return l.lastPeer
}

// run serves the connection until it ends and returns why.
func (l *link) run(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l.endpoint.link.Store(l)
	l.endpoint.updateStatus(func(s *Status) { s.Peer = l.transport.peer().addr })
	var wg sync.WaitGroup
	wg.Go(func() { l.end(l.transport.serve(ctx, l.newReceiver)) }) // ends with tr.close
	wg.Go(func() { l.runTimers(ctx) })                             // ends with ctx
	if l.workers != nil {
		wg.Go(func() { l.workers.run(ctx) }) // ends with ctx
	}
	// After a restart of this program, an answer of the peer brings the connection up at once.
	// The peer answers an OCC request, but not a ping.
	if l.lastPeer.valid() && l.endpoint.cfg.Static != nil {
		l.queueMessage(occMessage(occRequest, ""))
	}
	var err error
	select {
	case err = <-l.ended:
	case <-ctx.Done():
		err = ctx.Err()
	}
	l.endpoint.link.CompareAndSwap(l, nil)
	cancel()
	l.channel.stop()
	l.transport.close()
	wg.Wait()
	return err
}

// end makes run return; the first reason wins.
func (l *link) end(err error) {
	select {
	case l.ended <- err:
	default:
	}
}

// elapsed returns the nanoseconds since the link began.
func (l *link) elapsed() int64 { return int64(time.Since(l.began)) }

// wakeTimers makes runTimers run at once, because a deadline may have changed.
func (l *link) wakeTimers() { notify(l.wake) }

// runTimers runs keepalive and the timers of the channel until ctx ends.
func (l *link) runTimers(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-l.wake:
		case <-timer.C:
		}
		now := time.Now()
		next := earlier(l.channel.tick(now), l.keepalive(now))
		if next.IsZero() {
			timer.Stop()
			continue
		}
		timer.Reset(max(0, time.Until(next)))
	}
}

// earlier returns the earlier of two times. The zero time means never.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() {
		return b
	}
	if !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

// keepalive sends a ping if nothing was sent for Config.Ping, and ends the link if nothing was received for
// Config.PingRestart. It returns the time of the next check, or the zero time for none.
func (l *link) keepalive(now time.Time) time.Time {
	var next time.Time
	if wait := l.endpoint.cfg.PingRestart; wait > 0 {
		deadline := l.began.Add(time.Duration(l.lastReceived.Load()) + wait)
		if !now.Before(deadline) {
			l.endpoint.allowOlderTime(l)
			l.end(errSilent)
			return time.Time{}
		}
		next = deadline
	}
	if wait := l.endpoint.cfg.Ping; wait > 0 {
		if _, ok := l.channel.sendTarget(); !ok {
			return next
		}
		due := l.began.Add(time.Duration(l.lastSent.Load()) + wait)
		if !now.Before(due) {
			l.queueMessage(pingMagic[:])
			// The next ping is due a period later, even if the socket has refused this ping.
			due = now.Add(wait)
		}
		next = earlier(next, due)
	}
	return next
}

// allowOlderTime lets static key mode accept a peer whose clock was set back while the peer was silent.
func (e *Endpoint) allowOlderTime(l *link) {
	if s, ok := l.channel.(*staticChannel); ok {
		s.allowOlderTime()
	}
}

// notifyExit sends the exit notification. The notification may be queued behind the packets of another goroutine,
// so notifyExit then waits briefly until the queue is empty and no goroutine is sending.
func (l *link) notifyExit() {
	l.channel.notifyExit()
	for range drainTries {
		if !l.hasMessages.Load() && l.sendMu.TryLock() {
			l.sendMu.Unlock()
			return
		}
		time.Sleep(drainPause)
	}
}

// link.notifyExit checks up to drainTries times, drainPause apart, whether all packets have gone to the transport.
const (
	drainTries = 20
	drainPause = 5 * time.Millisecond
)
