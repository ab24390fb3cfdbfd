package generated

import (
	"testing"
	"time"
)

func TestPercentileIsNearestRank(t *testing.T) {
	var hundred []time.Duration
	for i := range 100 {
		hundred = append(hundred, time.Duration(100-i))
	}
	for _, c := range []struct {
		name string
		in   []time.Duration
		p    int
		want time.Duration
	}{
		{"median of none", nil, 50, 0},
		{"p99 of one", []time.Duration{7}, 99, 7},
		{"median of hundred", hundred, 50, 50},
		{"p99 of hundred leaves the slowest out", hundred, 99, 99},
		{"p99 of two", []time.Duration{8, 3}, 99, 8},
		{"p0", []time.Duration{8, 3}, 0, 3},
	} {
		if got := Percentile(c.in, c.p); got != c.want {
			t.Errorf("%s: got %d, want %d", c.name, got, c.want)
		}
	}
}

func TestQuantilesAreOfTheNearestRank(t *testing.T) {
	var v []time.Duration
	for i := range 200 {
		v = append(v, time.Duration(200-i))
	}
	for q, want := range map[int]time.Duration{50: 100, 99: 198, 100: 200} {
		if got := Percentile(v, q); got != want {
			t.Errorf("quantile %v of 1…200: %d, want %d", q, got, want)
		}
	}
	if Percentile(nil, 50) != 0 {
		t.Error("quantile of nothing")
	}
}
