package wgdev

import (
	"bytes"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"golang.zx2c4.com/wireguard/device"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/budget"
)

// Timers of WireGuard (whitepaper, section 6.1).
const (
	rekeyTimeout    = device.RekeyTimeout
	rejectAfterTime = device.RejectAfterTime
)

// These are the delays between retries of a handshake. WireGuard itself waits 5 s (RekeyTimeout) on both sides, so two
// handshakes that have collided would collide again. The two sides therefore use different delays here. Both delays
// exceed the longest RTT on earth by cable and satellite, 0.7 s. A retry discards the handshake before it, so each
// further delay is half as long again, and the slack of an overloaded gateway is added.
const (
	firstRetry  = time.Second             // of the side with the smaller public key
	secondRetry = 1700 * time.Millisecond // of the other side
	maxRetries  = 3                       // then WireGuard's own timer takes over
)

// Burst and rate per second of incoming initiations that are inspected. With wireguard-go, each costs two X25519
// operations (0.1 ms).
const (
	maxArrived = 100
	arriveRate = 100
)

// retrier gets a session with a peer sooner than WireGuard's own timers would, and in cases in which they never would.
//
// A handshake that the retrier watches is an attempt. An attempt begins on request, when the device initiates without a
// usable session, or when a peer without a usable session initiates. Whenever the retry delay passes, the retrier starts
// the handshake again. The attempt ends when the device reports a new handshake time, or after maxRetries retries.
//
// The retrier also handles a clock that was set back. WireGuard silently drops an initiation whose timestamp is not later
// than the last timestamp from that peer, as a replay. So a gateway whose clock was set back cannot initiate:
//
//   - If the initiations of a peer stay unanswered, this side initiates instead, and keeps any session that it still has.
//   - If both clocks were set back, neither side could initiate until its clock catches up. So if a peer keeps initiating
//     while this side's attempt fails, the retrier recreates the peer, which clears its timestamp. An attacker could then
//     have a recorded initiation accepted a second time, and would gain nothing: no session results without the peer's
//     keys, and no usable session is given up.
//
// A gateway may initiate a moment before this device has it as a peer. That gateway has a packet waiting, so the retrier
// initiates as soon as the peer is added.
//
// The retrier works in a goroutine of its own. Its callers must not wait for the device, because the device may be
// waiting for them. So request and the on… methods only record an event, and run handles the event.
type retrier struct {
	dev     handshaker
	own     trust.ExchangeKey
	control *budget.Budget
	wake    chan struct{} // capacity 1; signals an entry in the maps under mu
	// initiators has the senders of the incoming initiations to inspect. arrived has the initiations whose sender senderOf
	// has yet to find. When a channel is full, initiations are dropped; the peer retransmits.
	initiators chan trust.ExchangeKey
	arrived    chan []byte
	senderOf   func(initiation []byte) (trust.ExchangeKey, bool) // nil if the driver calls onInitiationFrom
	allowed    *rate.Limiter                                     // limits the initiations that enter either channel
	// first is the retry delay if this side has the smaller key, and second is the delay otherwise. They do not change
	// once there are peers.
	first, second time.Duration

	mu       sync.Mutex                 // guards the maps below, which have the events that run has yet to handle
	wanted   map[trust.ExchangeKey]bool // a handshake was requested; the value says whether to discard the old session
	begun    map[trust.ExchangeKey]bool // the device has sent an initiation
	answered map[trust.ExchangeKey]bool // the device has answered an initiation of the peer
	newPSK   map[trust.ExchangeKey]bool // the peer's preshared key has changed
	added    map[trust.ExchangeKey]bool // the device has got the peer

	// Used by run only.
	early    map[trust.ExchangeKey]time.Time // when a key that is no peer has last initiated; at most maxArrived entries
	pending  map[trust.ExchangeKey]*attempt  // the attempt with each peer
	incoming map[trust.ExchangeKey]*incoming // whether the device answers each peer's initiations
}

// incoming tracks the initiations of a peer that has a session with this device.
type incoming struct {
	since    time.Time // when the first unanswered initiation arrived
	answered time.Time // when the device last sent a response
}

// handshaker is a device that can start handshakes.
type handshaker interface {
	// lastHandshakes returns a lookup of a peer's last handshake, which reports false for an unknown
	// peer.
	lastHandshakes() (func(trust.ExchangeKey) (time.Time, bool), error)
	// initiate starts a handshake: with restart after discarding the session, else only if there is
	// none. It reports false for an unknown peer.
	initiate(key trust.ExchangeKey, restart bool) bool
	// rekey starts a handshake and keeps the current session meanwhile.
	rekey(key trust.ExchangeKey)
	// recreate removes and adds a peer. Its prefixes and counters stay.
	recreate(key trust.ExchangeKey)
}

// attempt is a handshake in progress.
type attempt struct {
	before        time.Time // the time of the previous handshake; a different time means success
	due           time.Time // the time of the next retry
	retries       int
	peerInitiates bool // the peer is initiating too
}

func newRetrier(dev handshaker, own trust.ExchangeKey, control *budget.Budget) *retrier {
	return &retrier{
		dev:        dev,
		control:    control,
		own:        own,
		wake:       make(chan struct{}, 1),
		initiators: make(chan trust.ExchangeKey, maxArrived),
		arrived:    make(chan []byte, maxArrived),
		allowed:    rate.NewLimiter(arriveRate, maxArrived),
		first:      firstRetry,
		second:     secondRetry,
		wanted:     make(map[trust.ExchangeKey]bool),
		begun:      make(map[trust.ExchangeKey]bool),
		answered:   make(map[trust.ExchangeKey]bool),
		newPSK:     make(map[trust.ExchangeKey]bool),
		added:      make(map[trust.ExchangeKey]bool),
		early:      make(map[trust.ExchangeKey]time.Time),
		pending:    make(map[trust.ExchangeKey]*attempt),
		incoming:   make(map[trust.ExchangeKey]*incoming),
	}
}

// request asks for a session and returns at once. Repeated requests are merged until the handshake
// starts.
func (r *retrier) request(key trust.ExchangeKey, restart bool) {
	r.mu.Lock()
	r.wanted[key] = r.wanted[key] || restart
	r.mu.Unlock()
	r.wakeUp()
}

// onInitiationSent is called when the device starts sending initiations to a peer, by itself or on
// request.
func (r *retrier) onInitiationSent(key trust.ExchangeKey) {
	r.mu.Lock()
	r.begun[key] = true
	r.mu.Unlock()
	r.wakeUp()
}

// onResponseSent is called when the device answers an initiation. The resulting session must not be
// discarded before the peer can use it.
func (r *retrier) onResponseSent(key trust.ExchangeKey) {
	r.mu.Lock()
	r.answered[key] = true
	r.mu.Unlock()
	r.wakeUp()
}

// onPresharedKey is called when a peer gets a new preshared key. A handshake in progress may have failed
// because the keys differed, so it is retried at once.
func (r *retrier) onPresharedKey(key trust.ExchangeKey) {
	r.mu.Lock()
	r.newPSK[key] = true
	r.mu.Unlock()
	r.wakeUp()
}

// onPeerAdded is called when the device has got a peer.
func (r *retrier) onPeerAdded(key trust.ExchangeKey) {
	r.mu.Lock()
	r.added[key] = true
	r.mu.Unlock()
	r.wakeUp()
}

// noteEarly remembers an initiation from a key that is no peer yet. Any host can claim a key, so the number is limited.
func (r *retrier) noteEarly(key trust.ExchangeKey, now time.Time) {
	maps.DeleteFunc(r.early, func(_ trust.ExchangeKey, at time.Time) bool { return now.Sub(at) > quietTime })
	if len(r.early) < maxArrived {
		r.early[key] = now
	}
}

// expedite makes the attempts with these peers due at once, and gives them all retries again.
func (r *retrier) expedite(keys map[trust.ExchangeKey]bool) {
	for key := range keys {
		if a := r.pending[key]; a != nil {
			a.due = time.Now()
			a.retries = 0
		}
	}
}

// postpone records that the device has answered these peers. It delays their retries, which would discard the new session.
func (r *retrier) postpone(answered map[trust.ExchangeKey]bool) {
	now := time.Now()
	for key := range answered {
		if a := r.pending[key]; a != nil {
			a.due = now.Add(r.retryDelay(key))
		}
		r.incomingOf(key).answered = now
	}
}

// onInitiationReceived queues an incoming initiation for inspect, which finds the initiations that the device drops
// because the peer's clock was set back. Any host can send initiations, so those beyond the rate limit are ignored.
func (r *retrier) onInitiationReceived(initiation []byte) {
	if !r.allowed.Allow() {
		return
	}
	select {
	case r.arrived <- initiation:
	default:
	}
}

// onInitiationFrom is onInitiationReceived for a driver that knows the sender.
func (r *retrier) onInitiationFrom(key trust.ExchangeKey) {
	if !r.allowed.Allow() {
		return
	}
	select {
	case r.initiators <- key:
	default:
	}
}

func (r *retrier) wakeUp() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

// run starts and retries handshakes until closing is closed.
func (r *retrier) run(closing <-chan struct{}) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-closing:
			return
		case b := <-r.arrived:
			if key, ok := r.senderOf(b); ok {
				r.inspect(key)
			}
		case key := <-r.initiators:
			r.inspect(key)
		case <-r.wake:
			r.handleEvents()
		case <-timer.C:
			r.retry(time.Now())
		}
		if next, ok := r.next(); ok {
			timer.Reset(time.Until(next))
		}
	}
}

// handleEvents takes the recorded events, and updates the attempts.
func (r *retrier) handleEvents() {
	r.mu.Lock()
	wanted, begun, answered, newPSK := r.wanted, r.begun, r.answered, r.newPSK
	added := r.added
	r.added = make(map[trust.ExchangeKey]bool)
	r.wanted = make(map[trust.ExchangeKey]bool)
	r.begun = make(map[trust.ExchangeKey]bool)
	r.answered = make(map[trust.ExchangeKey]bool)
	r.newPSK = make(map[trust.ExchangeKey]bool)
	r.mu.Unlock()
	for key := range added {
		if _, requested := wanted[key]; !requested && time.Since(r.early[key]) <= quietTime {
			wanted[key] = false // The new peer has no session to discard.
		}
		delete(r.early, key)
	}
	r.postpone(answered)
	r.expedite(newPSK)
	r.beginAll(wanted, begun)
}

// expired reports whether the session of a handshake is too old to use. The device reports wall-clock
// times, so one in the future predates a clock step and its age is unknown; it counts as expired,
// which costs one handshake at worst.
func expired(handshake, now time.Time) bool {
	age := now.Sub(handshake)
	return age >= rejectAfterTime || age < 0
}

// beginAll starts the handshakes in wanted, and adds attempts for the handshakes in begun, which the device has started.
func (r *retrier) beginAll(wanted, begun map[trust.ExchangeKey]bool) {
	latest, err := r.dev.lastHandshakes()
	if err != nil {
		return
	}
	for _, key := range ascending(wanted) {
		last, known := latest(key)
		restart := wanted[key]
		switch a := r.pending[key]; {
		case !known: // The peer was removed.
		case a == nil || !last.Equal(a.before): // There is no attempt, or the attempt has succeeded.
			r.begin(key, restart, last)
		case restart: // The peer has restarted during the attempt. The retries so far went to its previous run, and do not count.
			a.retries = 0
		}
	}
	now := time.Now()
	for key := range begun {
		// A retry discards the session. So a handshake that only renews a usable session gets no attempt.
		if last, known := latest(key); known && r.pending[key] == nil && expired(last, now) {
			r.pending[key] = &attempt{before: last, due: now.Add(r.retryDelay(key))}
		}
	}
}

// inspect handles an incoming initiation. If the peer has a usable session, inspect rekeys from this side once the peer's
// initiations stay unanswered. Otherwise it adds an attempt, which gives the peer time to finish before this side initiates.
func (r *retrier) inspect(key trust.ExchangeKey) {
	latest, err := r.dev.lastHandshakes()
	if err != nil {
		return
	}
	now := time.Now()
	last, known := latest(key)
	if !known {
		delete(r.incoming, key)
		r.noteEarly(key, now)
		return
	}
	if !expired(last, now) {
		if r.unanswered(key, now) {
			r.dev.rekey(key)
		}
		return
	}
	a := r.pending[key]
	if a == nil {
		a = &attempt{before: last, due: now.Add(r.retryDelay(key))}
		r.pending[key] = a
	}
	a.peerInitiates = true
}

// unansweredLimit is how long the initiations of a peer with a session may go unanswered. WireGuard
// repeats them every 5 s at least.
const unansweredLimit = rekeyTimeout - time.Second

// unanswered records an initiation of a peer, and reports whether the peer has been initiating for unansweredLimit
// without a response from the device. After it has reported true, the time starts over.
func (r *retrier) unanswered(key trust.ExchangeKey, now time.Time) bool {
	c := r.incomingOf(key)
	// Has the device answered since the series began? The comparison has a second of slack, because
	// a response may be reported a moment before its initiation.
	wasAnswered := !c.answered.Before(c.since.Add(-time.Second))
	newSeries := c.since.IsZero() || now.Sub(c.since) > quietTime
	if newSeries || wasAnswered {
		c.since = now
		return false
	}
	if now.Sub(c.since) < unansweredLimit {
		return false
	}
	c.since = now
	return true
}

func (r *retrier) incomingOf(key trust.ExchangeKey) *incoming {
	c := r.incoming[key]
	if c == nil {
		c = new(incoming)
		r.incoming[key] = c
	}
	return c
}

// begin starts a requested handshake, and adds an attempt if a new session is needed. last is the time of the peer's
// previous handshake.
func (r *retrier) begin(key trust.ExchangeKey, restart bool, last time.Time) {
	now := time.Now()
	delete(r.pending, key)
	known := r.dev.initiate(key, restart)
	// Without restart, any session that is not too old to send is good enough, and needs no attempt.
	if known && (restart || expired(last, now)) {
		r.pending[key] = &attempt{before: last, due: now.Add(r.retryDelay(key))}
	}
}

// retry handles the attempts that are due. It ends those that have succeeded or used up their retries, and restarts the
// handshake of the others.
func (r *retrier) retry(now time.Time) {
	latest, err := r.dev.lastHandshakes()
	if err != nil {
		return
	}
	for _, key := range ascending(r.pending) {
		a := r.pending[key]
		if now.Before(a.due) {
			continue
		}
		last, known := latest(key)
		succeeded := !last.Equal(a.before)
		if !known || succeeded {
			delete(r.pending, key)
			continue
		}
		if a.retries == maxRetries {
			delete(r.pending, key)
			if a.peerInitiates { // Both clocks may have been set back, so clear the peer's last timestamp; see retrier.
				r.dev.recreate(key)
				r.dev.initiate(key, false) // false: the new peer has no session to discard
			}
			continue
		}
		if r.control.Overloaded() || !r.control.Allow(budget.Urgent, initiationSize+responseSize) {
			a.due = now.Add(budget.Retry + r.control.Slack()) // WireGuard retransmits meanwhile
			continue
		}
		a.retries++
		a.due = now.Add(r.backoff(key, a.retries))
		r.dev.initiate(key, true) // Only a restart makes WireGuard send another initiation within 5 s.
	}
}

// ascending returns the sorted keys of m, so that the order is the same in every run of a simulation.
func ascending[V any](m map[trust.ExchangeKey]V) []trust.ExchangeKey {
	return slices.SortedFunc(maps.Keys(m), func(a, b trust.ExchangeKey) int { return bytes.Compare(a[:], b[:]) })
}

// retryDelay returns how long to wait for a handshake with a peer. The two sides get different delays.
func (r *retrier) retryDelay(key trust.ExchangeKey) time.Duration {
	if bytes.Compare(r.own[:], key[:]) < 0 {
		return r.first + r.control.Slack()
	}
	return r.second + r.control.Slack()
}

// backoff returns how long to wait after a number of retries. No retry follows the last, so its wait does not grow.
func (r *retrier) backoff(key trust.ExchangeKey, retries int) time.Duration {
	delay := r.retryDelay(key)
	for range retries % maxRetries {
		delay += delay / 2
	}
	return delay
}

// next returns when the first attempt is due. It reports false if there is no attempt.
func (r *retrier) next() (next time.Time, ok bool) {
	for _, a := range r.pending {
		if !ok || a.due.Before(next) {
			next, ok = a.due, true
		}
	}
	return next, ok
}
