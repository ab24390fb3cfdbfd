package rtt

import (
	"testing"
	"time"
)

func TestTypicalRTTIncludesJitterButNoQueue(t *testing.T) {
	const us = time.Microsecond
	for name, c := range map[string]struct {
		samples []time.Duration
		want    time.Duration
	}{
		"jitter":      {[]time.Duration{4600 * us, 4000 * us, 4400 * us}, 4400 * us},
		"one outlier": {[]time.Duration{4000 * us, 90000 * us, 4100 * us}, 4100 * us},
		"a queue":     {[]time.Duration{4000 * us, 90000 * us, 80000 * us}, 5000 * us},
	} {
		if got := typical(c.samples); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
