package health

import (
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
)

// second is what a device counts in one.
type second struct {
	tx, rx  uint64
	renewed bool
}

func every(period, at int, n uint64) uint64 {
	if at%period == 0 {
		return n
	}
	return 0
}

func TestCountersShowABrokenSessionAndNothingElse(t *testing.T) {
	const packet, never = 128, 0
	for name, c := range map[string]struct {
		at               func(int) second
		suspect, blocked int // the first second with that verdict
	}{
		"idle": {func(int) second { return second{} }, never, never},
		"hosts do not answer": {func(i int) second {
			return second{packet, every(10, i, keepaliveSize) + every(120, i, responseSize), i%120 == 0}
		}, never, never},
		"only the peer sends": {func(i int) second {
			return second{every(10, i, keepaliveSize) + every(120, i, responseSize), packet, i%120 == 0}
		}, never, never},
		"packets as long as two handshake messages": {func(i int) second { return second{240, 240, i%120 == 0} }, never, never},
		"one packet in five minutes": {func(i int) second {
			return second{every(300, i, initiationSize+packet), every(300, i, responseSize) + every(300, i+290, keepaliveSize), i%300 == 0}
		}, never, never},
		"one late keepalive": {func(i int) second {
			return second{packet, every(10, max(0, i-4), keepaliveSize) * uint64(min(1, i/5)), i%120 == 0}
		}, 13, never},
		"nothing arrives": {func(int) second { return second{tx: packet} }, 13, 36},
		"only handshakes pass": {func(i int) second {
			return second{packet, every(15, i, responseSize), i%15 == 0}
		}, 13, 49},
		"no session":             {func(i int) second { return second{tx: every(5, i, initiationSize)} }, 15, 25},
		"session is not renewed": {func(int) second { return second{packet, packet, false} }, 138, 150},
	} {
		var s session
		now, suspect, blocked := time.Unix(1e9, 0), never, never
		st := wgdev.PeerStats{Tx: initiationSize + keepaliveSize, Rx: responseSize, LastHandshake: now}
		if v := s.observe(st, now); v != (verdict{}) {
			t.Errorf("the first handshake gives %+v", v)
		}
		for i := 1; i < 1000; i++ {
			now = now.Add(time.Second)
			more := c.at(i)
			if st.Tx, st.Rx = st.Tx+more.tx, st.Rx+more.rx; more.renewed {
				st.LastHandshake = now
			}
			v := s.observe(st, now)
			if v.suspect && suspect == never {
				suspect = i
			}
			if v.blocked && blocked == never {
				blocked = i
			}
		}
		if suspect != c.suspect || blocked != c.blocked {
			t.Errorf("%s: suspect after %d s and blocked after %d s, want %d and %d", name, suspect, blocked, c.suspect, c.blocked)
		}
	}
}
