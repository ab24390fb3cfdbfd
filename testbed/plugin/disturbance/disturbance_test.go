package disturbance

import (
	"math/rand/v2"
	"slices"
	"testing"
)

func TestExactlyTheSecondsWithoutObservationsAreStalls(t *testing.T) {
	const length = 40
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		var awake []Period
		for range random.IntN(6) {
			from := float64(random.IntN(length+20) - 10)
			awake = append(awake, Period{from, from + float64(random.IntN(20))})
		}
		var want []Second
		for at := range length {
			if !slices.ContainsFunc(awake, func(p Period) bool { return p.From <= float64(at) && float64(at) < p.To }) {
				want = append(want, Second{At: at, Level: 1, Cause: Stall, Subject: "pod"})
			}
		}
		meter := NewMeter(0, length)
		meter.AddStalls("pod", -100, awake)
		if got := meter.Report().Seconds; !slices.Equal(got, want) {
			t.Errorf("awake in %v: got %v, want %v", awake, got, want)
		}
	}
}
