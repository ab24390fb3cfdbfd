package openvpn

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// Endpoint is one side of a site-to-site connection. All methods are safe for concurrent use.
//
// Until Close it reconnects: each connection opens the sockets and ends when the peer is silent for
// too long, sends an exit notification, or closes its TCP connection.
type Endpoint struct {
	cfg    Config
	remote remote // resolves Config.Remote; used by Open, then by connect
	log    *slog.Logger
	clock  *startClock
	replay replayHistory // the replay state of static key mode; guarded by staticChannel.mu

	cancel  context.CancelFunc // ends the goroutines in wg
	wg      sync.WaitGroup
	done    chan struct{} // closed when every goroutine has ended
	changes chan struct{} // see Changes
	count   counters
	dropLog logLimiter           // limits the log lines about dropped packets
	link    atomic.Pointer[link] // the current connection; nil between two connections

	contacted atomic.Bool // a connection has used Config.LastPeer

	closeOnce sync.Once
	closeErr  error // guarded by mu: the result of the Device's Close

	mu     sync.Mutex
	status Status    // guarded by mu: the fields that change rarely
	heard  time.Time // guarded by mu: when the last authenticated packet arrived
	fatal  error     // guarded by mu: the error that has ended the endpoint
}

const (
	// restartPause is the pause before the next connection. OpenVPN pauses as long.
	restartPause = time.Second
	// maxRestartPause bounds the backoff when connections cannot be opened or the peer ends them
	// before it has authenticated.
	maxRestartPause = 15 * time.Second
	// exitTimeout is how long Close waits for the exit notification to reach the peer.
	exitTimeout = time.Second
)

// Open starts an endpoint. ctx bounds Open only, and the peer need not be reachable yet.
// With UDP and TCPListen, the socket is bound when Open returns. If Remote is a name, the socket is bound as soon as
// the name is resolved. On success the endpoint owns the Device and closes it; on error the caller keeps the Device.
// Open returns the errors of Config.Validate, of Config.Times, and of the socket.
func Open(ctx context.Context, cfg Config) (*Endpoint, error) {
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("openvpn configuration: %w", err)
	}
	cfg = cfg.withDefaults()
	clock, err := newStartClock(cfg.Now, cfg.Times)
	if err != nil {
		return nil, err
	}
	e := &Endpoint{cfg: cfg, clock: clock, log: cfg.Logger, done: make(chan struct{}), changes: make(chan struct{}, 1)}
	if cfg.Name != "" {
		e.log = e.log.With("endpoint", cfg.Name)
	}
	e.status = Status{Since: cfg.Now(), Mode: "static", Transport: cfg.Transport.String(), Digest: cfg.Digest}
	if cfg.TLS != nil {
		e.status.Mode = cfg.TLS.Role.option()
	} else {
		e.status.Cipher = cfg.Static.Cipher
	}
	var first *link // if this stays nil, connect opens the first link in the background
	switch {
	case cfg.Transport == TCPConnect: // opening the link would wait for the peer
	case cfg.remoteIsName(): // the resolver may hang, so only the local address is checked here
		err = tryLocal(ctx, &cfg)
	default:
		first, err = e.newLink(ctx, 0)
	}
	if err != nil {
		return nil, err
	}
	for _, w := range cfg.Warnings() {
		e.log.Warn("weak configuration", "warning", w)
	}
	run, cancel := context.WithCancel(context.Background())
	e.cancel = cancel
	e.start(run, first)
	return e, nil
}

// start runs the goroutines of the endpoint, which all end with ctx. readDevice blocks in the Device, so the third
// goroutine closes the Device to wake it. first may be nil.
func (e *Endpoint) start(ctx context.Context, first *link) {
	e.link.Store(first) // packets pass from the start
	e.wg.Go(func() { e.connect(ctx, first) })
	e.wg.Go(func() { e.readDevice(ctx) })
	e.wg.Go(func() {
		<-ctx.Done()
		err := e.cfg.Device.Close()
		e.mu.Lock()
		defer e.mu.Unlock()
		e.closeErr = err
	})
	go func() { // ends after the three goroutines above
		e.wg.Wait()
		close(e.done)
	}()
}

// Close ends the endpoint, tells the peer if so configured, closes the Device
// and waits for every goroutine. It is idempotent. It returns the error of the
// Device's Close.
func (e *Endpoint) Close() error {
	e.closeOnce.Do(func() {
		if l := e.link.Load(); l != nil && e.cfg.ExitNotify {
			l.notifyExit()
		}
		e.cancel()
	})
	<-e.done
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.closeErr
}

// Wait blocks until the endpoint has ended and returns why: ErrClosed after
// Close, or the error of the Device.
func (e *Endpoint) Wait() error {
	<-e.done
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.fatal != nil {
		return e.fatal
	}
	return ErrClosed
}

// Changes returns a channel that holds a value after the State, the peer's
// address or the keys changed. Its capacity is one; read Status after receiving.
// One watcher may use it.
func (e *Endpoint) Changes() <-chan struct{} { return e.changes }

// Status returns a snapshot, which the caller owns.
func (e *Endpoint) Status() Status {
	l := e.link.Load()
	e.mu.Lock()
	defer e.mu.Unlock()
	s := e.status
	s.Heard = e.heard
	s.Counters = e.count.snapshot()
	s.Keys = e.count.keys.Load()
	if l != nil {
		s.Local = l.transport.local()
		if target, ok := l.channel.sendTarget(); ok {
			s.KeyID = target.keyID
		}
	}
	return s
}

// updateStatus applies change to the status, logs a change of the state, and wakes the reader of Changes.
func (e *Endpoint) updateStatus(change func(*Status)) {
	e.mu.Lock()
	before := e.status.State
	change(&e.status)
	after := e.status.State
	if before != after {
		e.status.Since = e.cfg.Now()
	}
	peer := e.status.Peer
	e.mu.Unlock()
	if before != after {
		e.log.Info("connection changed", "state", after.String(), "peer", peer)
	}
	select {
	case e.changes <- struct{}{}:
	default:
	}
}

// fail ends the endpoint. Wait returns the error of the first call.
func (e *Endpoint) fail(err error) {
	e.mu.Lock()
	if e.fatal == nil {
		e.fatal = err
	}
	e.mu.Unlock()
	e.cancel()
}

// connect runs one connection after the other until ctx ends. l is the link that Open has opened, or nil.
func (e *Endpoint) connect(ctx context.Context, l *link) {
	defer e.updateStatus(func(s *Status) { s.State = StateClosed })
	// The pause between two connections is normally restartPause. It doubles while the connections fail early.
	pause := restartPause
	// A link that is open must run even if ctx has ended, because only run closes its sockets.
	for attempt := 1; l != nil || ctx.Err() == nil; attempt++ {
		var err error
		if l == nil {
			l, err = e.newLink(ctx, attempt)
		}
		if err == nil {
			err = l.run(ctx)
		}
		if ctx.Err() != nil {
			return
		}
		e.log.Warn("connection restarts", "err", err)
		e.updateStatus(func(s *Status) {
			s.State = StateConnecting
			s.Restarts++
			s.LastError = err.Error()
		})
		hungUp := errors.Is(err, errHangup)
		switch {
		case hungUp && e.cfg.Transport == TCPListen:
			pause = 0 // the peer may connect again at any time
		case l == nil, hungUp && !l.up.Load(): // the link did not open, or the peer hung up before it authenticated
			pause = min(2*pause, maxRestartPause)
		default:
			pause = restartPause
		}
		l = nil
		_ = sleep.For(ctx, pause)        // the loop condition checks ctx
		pause = max(pause, restartPause) // a pause of 0 could not double
	}
}

// readDevice sends the packets of the Device over the current connection. An error of the Device ends the endpoint.
func (e *Endpoint) readDevice(ctx context.Context) {
	var out sendBuffer
	err := readBatches(e.cfg.Device, e.cfg.MTU, &e.count, func(packets [][]byte) { e.forward(&out, packets) })
	if ctx.Err() == nil {
		e.fail(err)
	}
}

// forward sends inner packets to the peer.
func (e *Endpoint) forward(out *sendBuffer, payloads [][]byte) {
	l := e.link.Load()
	if l == nil {
		e.count.dropped[ReasonNoPeer].Add(uint64(len(payloads)))
		return
	}
	l.clamp(payloads)
	packets, bytes := l.transmit(out, payloads)
	e.count.outPackets.Add(uint64(packets))
	e.count.outBytes.Add(uint64(bytes))
}

// countDrop counts a dropped packet, and logs at most one drop for each reason and minute.
func (e *Endpoint) countDrop(r Reason, from path) {
	e.count.dropped[r].Add(1)
	if e.dropLog.allow(r) {
		e.log.Warn("packet dropped", "reason", r.String(), "peer", from.addr)
	}
}

// logLimiter lets one line per reason and minute through.
type logLimiter struct {
	mu   sync.Mutex
	last [reasonCount]time.Time // guarded by mu
}

const logInterval = time.Minute

// allow reports whether a line about r may be logged. If so, allow starts the next interval.
func (q *logLimiter) allow(r Reason) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	now := time.Now()
	if !q.last[r].IsZero() && now.Sub(q.last[r]) < logInterval {
		return false
	}
	q.last[r] = now
	return true
}

// recordHeard records that an authenticated packet has just arrived, for Status.Heard.
func (e *Endpoint) recordHeard() {
	now := e.cfg.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	e.heard = now
}

// deviceFailed ends the endpoint because a write to the Device has failed.
func (e *Endpoint) deviceFailed(err error) { e.fail(fmt.Errorf("write device: %w", err)) }
