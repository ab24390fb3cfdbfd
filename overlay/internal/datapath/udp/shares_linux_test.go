package udp

import (
	"math/rand/v2"
	"testing"
	"time"
)

func TestOverloadSparesTheQuietSender(t *testing.T) {
	const quiet = 0
	for range 50 {
		var a aqm
		var s shares
		busy := 1 + rand.N[uint32](100)
		delay := maxBulkDelay + 1 + rand.N(maxSparedDelay-maxBulkDelay)
		drops := make(map[uint32]int)
		for now := time.Duration(0); now < time.Second; now += 100 * time.Microsecond {
			sender := 1 + rand.N(busy)
			size := 1400 * (1 + rand.N(45))
			if now%(10*time.Millisecond) == 0 {
				sender = quiet
				size = 1 + rand.N(1400)
			}
			a.observe(now, delay, 0, size)
			if a.decide(size, NotECT, s.add(now, sender, size)) == drop {
				drops[sender]++
			}
		}
		if drops[quiet] > 0 || len(drops) <= int(busy)/2 {
			t.Fatalf("%d busy senders at a delay of %v: drops by sender %v", busy, delay, drops)
		}
	}
}

func TestLoneSenderIsNeverBelowTheAverage(t *testing.T) {
	var s shares
	s.add(0, 1, 1<<16) // a sender of the past
	for now := time.Minute; now < time.Hour; now += rand.N(3 * time.Second) {
		if s.add(now, 2, rand.N(1<<16)).belowAverage {
			t.Fatalf("spared after %v", now)
		}
	}
}
