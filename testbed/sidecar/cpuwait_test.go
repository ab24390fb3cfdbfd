package sidecar

import (
	"testing"
	"time"
)

func TestWaitingTimeIsThatOfTheThreadsThatWork(t *testing.T) {
	const ms = time.Millisecond
	m := waitMeter{threads: map[string]threadTimes{"worker": {time.Hour, time.Hour}, "ended": {time.Hour, time.Hour}}}
	m.sample(map[string]threadTimes{"worker": {time.Hour + 900*ms, time.Hour + 100*ms}, "helper": {100 * ms, 900 * ms}})
	if m.waited != 180*ms || !m.active {
		t.Errorf("got %+v; want 180 ms", m)
	}
	m.sample(m.threads)
	if m.waited != 180*ms || m.active {
		t.Errorf("idle threads: got %+v", m)
	}
}
