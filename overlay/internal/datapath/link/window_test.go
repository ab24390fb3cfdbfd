package link

import (
	"math/rand/v2"
	"testing"
)

func TestCounterIsFreshOnceWithAndWithoutAWindow(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var s session
		seen, next := map[uint64]bool{0: true}, uint64(1)
		for range 300 {
			counter := next
			switch random.IntN(40) {
			case 0:
				counter += random.Uint64N(5)
			case 1, 2, 3, 4:
				counter = random.Uint64N(next)
			}
			if fresh := s.acceptCounter(counter); fresh == seen[counter] {
				t.Fatalf("seed %d: counter %d: fresh %v", seed, counter, fresh)
			}
			seen[counter], next = true, max(next, counter+1)
		}
	}
}
