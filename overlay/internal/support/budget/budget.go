// Package budget is the congestion control of a gateway's control traffic (docs/decisions/0025-overload-slows-a-gateway-down.md).
//
// The prober reports delays, which show that the uplink or the CPU does not keep up (delay.go). A [Budget] turns them
// into a rate for the work that can wait, and into longer timeouts. Its methods call nothing, so any lock may be held.
package budget

import (
	"math"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Class is the priority of work that can wait.
type Class int

// The classes, the most important first.
const (
	Urgent     Class = iota // work for a peer with traffic, and the first check of an address
	Gossip                  // the spreading of records and revocations
	Background              // work for idle peers, and measurements
	classes
)

// reserve is the share of the bucket that a class leaves to the more important classes.
var reserve = [classes]float64{Urgent: 0, Gossip: 0.25, Background: 0.5}

// The rates are in bytes a second. The bucket holds the tokens of one second.
const (
	minRate     = 4 << 10   // an eighth of an uplink with 256 kbit/s
	initialRate = 128 << 10 // the start of a gateway in a mesh of 700 needs about half of this
	maxRate     = 1 << 20
	// growth is added to the rate in each second without congestion.
	growth = 4 << 10
	// guaranteedRate is what each class may send with an empty bucket, so that no class starves.
	guaranteedRate = 1 << 10
)

const (
	// Connection is the cost in bytes of a QUIC handshake with its introduction, and of a short exchange.
	Connection = 8 << 10
	// Retry is how long a caller should wait after Allow has refused.
	Retry = 250 * time.Millisecond

	// target is the delay above which the gateway counts as congested. Jitter of the underlay stays below this value.
	target = 100 * time.Millisecond
	// overload is the delay above which the gateway counts as overloaded. It is half of the timeout of a probe.
	overload = 500 * time.Millisecond
	// decreaseInterval is the minimum time between two decreases of the rate, in which the queue can show their effect.
	decreaseInterval = time.Second
	// slackFactor gives Slack. The delay is a minimum, so single replies take much longer.
	slackFactor = 3
	// MaxSlack is the highest result of Slack.
	MaxSlack = 4 * time.Second
	// maxPeak gives MaxSlack. A higher peak would only fade for longer.
	maxPeak = target + MaxSlack/slackFactor
	// slowStart is the time for opening that shows a slow CPU. An idle core needs less than a tenth of it.
	slowStart = 2 * time.Second
)

// Budget is a token bucket whose rate follows the delay: the rate halves during congestion, and otherwise grows linearly.
// A nil Budget allows everything, and has no delay. Safe for concurrent use.
type Budget struct {
	overloaded loop.Trigger // wakes Watch

	mu         sync.Mutex // guards the fields below
	rate       float64
	tokens     float64   // negative after traffic that could not wait
	sent       float64   // the recent traffic in bytes a second, as a moving average
	updated    time.Time // the time of the three fields above
	decreased  time.Time
	guaranteed [classes]time.Time // when each class may next send with an empty bucket
	queue      queueDelay
	timers     timerDelay
	peak       peak
	deferred   uint64
	decreases  uint64
}

// New returns a Budget with a full bucket.
func New() *Budget {
	return &Budget{overloaded: loop.NewTrigger(), rate: initialRate, tokens: initialRate, updated: time.Now()}
}

// Allow reports whether work may send bytes now, and if so takes their tokens.
func (b *Budget) Allow(c Class, bytes int) bool {
	if b == nil {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.refillLocked(now)
	if b.tokens <= reserve[c]*b.rate {
		if now.Before(b.guaranteed[c]) {
			b.deferred++
			return false
		}
		b.guaranteed[c] = now.Add(time.Duration(bytes) * time.Second / guaranteedRate)
	}
	b.takeLocked(bytes)
	return true
}

// Spend takes the tokens of traffic that cannot wait.
func (b *Budget) Spend(bytes int) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.refillLocked(time.Now())
	b.takeLocked(bytes)
}

// takeLocked limits the debt, so that the other work resumes soon after a flood of traffic that could not wait.
func (b *Budget) takeLocked(bytes int) {
	b.sent += float64(bytes)
	b.tokens = max(b.tokens-float64(bytes), -max(b.rate, Connection))
}

func (b *Budget) refillLocked(now time.Time) {
	elapsed := now.Sub(b.updated).Seconds()
	b.updated = now
	b.sent *= math.Exp(-elapsed)
	if b.delayLocked(now) <= target {
		b.rate = min(b.rate+growth*elapsed, maxRate)
	}
	b.tokens = min(b.tokens+b.rate*elapsed, b.rate)
}

// Queued reports by how much the reply of a peer has taken longer than the recent minimum on its path.
// peers is how many peers have a direct path. The caller need not count beyond MinPeers.
func (b *Budget) Queued(peer trust.GatewayID, d time.Duration, peers int) {
	b.observe(func(now time.Time) { b.queue.add(peer, d, peers, now) })
}

// Late reports by how much a timer has fired after its time.
func (b *Budget) Late(d time.Duration) {
	b.observe(func(now time.Time) { b.timers.add(d, now) })
}

// Stalled reports that the process has not run for seconds. Replies then wait behind all that the socket has received
// meanwhile, so the slack starts at its maximum. The rate stays.
func (b *Budget) Stalled() {
	b.observe(func(now time.Time) { b.peak.add(maxPeak, now) })
}

// Started reports how long the gateway has taken to open. The start is its busiest time, and no timer has measured a delay
// yet. So a slow start counts as a stall.
func (b *Budget) Started(took time.Duration) {
	if took >= slowStart {
		b.Stalled()
	}
}

// observe adds a sample, and decreases the rate if the gateway is congested.
func (b *Budget) observe(add func(now time.Time)) {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	b.refillLocked(now)
	add(now)
	delay := b.delayLocked(now)
	b.peak.add(min(delay, maxPeak), now)
	if max(delay, b.queue.at(now)) > overload {
		b.overloaded.Fire()
	}
	if delay > target && now.Sub(b.decreased) >= decreaseInterval {
		// The traffic may be far below the rate, and only half of the traffic drains the queue.
		b.rate = max(minRate, min(b.rate, b.sent)/2)
		b.tokens = min(max(b.tokens, -b.rate), b.rate)
		b.decreased = now
		b.decreases++
	}
}

// delayLocked returns the delay that is certainly this gateway's own. One or two slow peers must not slow it down.
func (b *Budget) delayLocked(now time.Time) time.Duration {
	if !b.queue.own {
		return b.timers.at(now)
	}
	return max(b.queue.at(now), b.timers.at(now))
}

// Slack returns what to add to a timeout or to the pause before a retry. It is zero without congestion.
func (b *Budget) Slack() time.Duration {
	if b == nil {
		return 0
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	return min(slackFactor*max(0, b.delayLocked(now)-target, b.peak.at(now)-target), MaxSlack)
}

// Overloaded reports whether the recent delay was so long that a missing answer says nothing about a peer or a firewall.
func (b *Budget) Overloaded() bool { return b.Slack() > slackFactor*(overload-target) }

// Counters returns how often work had to wait, and how often the rate was decreased. The names are stable.
func (b *Budget) Counters() map[string]uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return map[string]uint64{"deferred": b.deferred, "decreases": b.decreases}
}
