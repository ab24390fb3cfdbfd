package budget

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

const tick = 10 * time.Millisecond

// replies reports ten replies a second for a while. The peers take turns, and each has its delay.
func replies(b *Budget, d time.Duration, delays ...time.Duration) {
	for i := range int(d / (10 * tick)) {
		peer := i % len(delays)
		b.Queued(trust.GatewayID{byte(peer)}, delays[peer], len(delays))
		time.Sleep(10 * tick) // virtual
	}
}

func TestOnlyADelayOfAllPeersCounts(t *testing.T) {
	const slow = 2 * time.Second
	for name, c := range map[string]struct {
		delays []time.Duration
		want   time.Duration
	}{
		"no queue":             {[]time.Duration{0, 0, 0}, 0},
		"jitter":               {[]time.Duration{target, target, target}, 0},
		"all but one are slow": {[]time.Duration{slow, slow, slow, 0}, 0},
		"two slow peers alone": {[]time.Duration{slow, slow}, 0},
		"a common queue":       {[]time.Duration{slow, target + time.Second, slow}, slackFactor * time.Second},
		"a very long queue":    {[]time.Duration{slow, slow, slow}, MaxSlack},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := New()
				replies(b, 3*time.Second, c.delays...)
				if got := b.Slack(); got != c.want {
					t.Errorf("slack %v, want %v", got, c.want)
				}
				replies(b, 2*peakHalfLife, 0, 0, 0)
				if got := b.Slack(); (got > 0) != (c.want > 0) || got > c.want/2 {
					t.Errorf("slack %v soon after the queue has drained, and %v before", got, c.want)
				}
				time.Sleep(estimateLifetime) // virtual
				if got := b.Slack(); got != 0 {
					t.Errorf("slack %v without samples", got)
				}
			})
		})
	}
}

func TestOnePauseOfTheProcessIsNoOverload(t *testing.T) {
	b := New()
	b.Late(time.Minute)
	b.Late(0)
	if b.Slack() != 0 {
		t.Errorf("slack %v after one pause", b.Slack())
	}
	b.Late(time.Second)
	b.Late(time.Second)
	if !b.Overloaded() || b.warning() != cpuWarning {
		t.Errorf("overloaded %v with the warning %q, although most timers are late", b.Overloaded(), b.warning())
	}
}

// A sender that always has work fills a line with a buffer of any size, unless the budget follows the line.
func TestTrafficFollowsTheLine(t *testing.T) {
	for _, line := range []float64{16 << 10, 32 << 10, 256 << 10} {
		synctest.Test(t, func(t *testing.T) {
			const packet, settle, total = 200, time.Minute, 5 * time.Minute
			b := New()
			var queued, carried float64
			var longest time.Duration
			for i := range int(total / tick) {
				for b.Allow(Gossip, packet) {
					queued += packet
				}
				drained := min(queued, line*tick.Seconds())
				queued -= drained
				delay := time.Duration(queued / line * float64(time.Second))
				if i%10 == 0 {
					b.Queued(trust.GatewayID{byte(i / 10 % MinPeers)}, delay, MinPeers)
				}
				if i > int(settle/tick) {
					longest = max(longest, delay)
					carried += drained
				}
				time.Sleep(tick) // virtual
			}
			share := carried / line / (total - settle).Seconds()
			if longest > time.Second || share < 0.5 {
				t.Errorf("a line of %.0f B/s has a queue of up to %v, and is %.0f %% used", line, longest, 100*share)
			}
		})
	}
}

func TestImportantWorkGoesFirstAndNoClassStarves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const packet, seconds = 128, 20
		b := New()
		var sent [classes]int
		for i := range int(seconds * time.Second / tick) {
			for c := range classes {
				for b.Allow(c, packet) {
					sent[c] += packet
				}
			}
			if i == 0 {
				sent = [classes]int{} // The bucket is empty now.
			}
			time.Sleep(tick) // virtual
		}
		for _, c := range []Class{Gossip, Background} {
			if rate := sent[c] / seconds; rate < guaranteedRate*9/10 || rate > guaranteedRate {
				t.Errorf("class %d sends %d B/s beside urgent work, want %d", c, rate, guaranteedRate)
			}
		}
		if rate := sent[Urgent] / seconds; rate < initialRate {
			t.Errorf("urgent work sends %d B/s, want at least %d", rate, initialRate)
		}
	})
}

func TestWarningLastsAsLongAsTheOverload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New()
		var warns atomic.Bool
		go b.Watch(t.Context(), func(text string) { warns.Store(text != "") })
		for _, step := range []struct {
			delay, lasts time.Duration
			want         bool
		}{
			{time.Second, warnAfter / 2, false},
			{0, warnAfter, false},
			{time.Second, 2 * warnAfter, true},
			{0, clearAfter / 2, true},
			{0, clearAfter, false},
		} {
			replies(b, step.lasts, step.delay, step.delay, step.delay)
			if got := warns.Load(); got != step.want {
				t.Errorf("after %v with a delay of %v: warning %v, want %v", step.lasts, step.delay, got, step.want)
			}
		}
	})
}
