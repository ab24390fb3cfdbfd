package udp

import (
	"testing"
	"time"
)

func TestSendBufferFollowsTheRateOfTheInterface(t *testing.T) {
	for _, row := range []struct {
		class      Class
		rate, want int // bytes a second; bytes
	}{
		{Queued, 125_000, minLimit}, {Queued, 12_500_000, 62_500}, {Queued, 1_250_000_000, 6_250_000},
		{Data, 2_500_000, 250_000}, {Data, 1_250_000_000, maxLimit},
	} {
		l, now := newBufferLimit(row.class), time.Unix(1, 0)
		for range 1000 {
			l.onFull(now)
			now, l.sent = now.Add(time.Millisecond), l.sent+row.rate/1000
		}
		if l.size < row.want-1 || l.size > row.want+1 {
			t.Errorf("class %d at %d bytes a second: %d bytes, want %d", row.class, row.rate, l.size, row.want)
		}
		before := l.size
		if l.onDrained(); l.size != min(2*before, maxLimit) || l.backlogged() {
			t.Errorf("a buffer of %d bytes ran empty: %+v", before, l)
		}
	}
}
