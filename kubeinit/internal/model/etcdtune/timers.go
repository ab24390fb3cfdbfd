// Package etcdtune derives etcd's timers from the measured round-trip times between the control planes. It also judges
// whether etcd should span these hosts at all. All its functions are pure.
package etcdtune

import "time"

// These are the bounds of the timers. The lower bounds are etcd's own defaults, below which nothing is gained. The upper
// bound is etcd's limit: --election-timeout must be at most 50 s, and at least five heartbeats.
const (
	MinHeartbeat = 100 * time.Millisecond
	MinElection  = time.Second
	MaxElection  = 50 * time.Second

	// minHeartbeats is the number of heartbeat intervals that etcd requires in an election timeout.
	minHeartbeats = 5
	// electionRTTs is the number of round trips that etcd's tuning guide recommends for an election timeout.
	electionRTTs = 10
	// timerStep is the multiple to which timers are rounded up, so that two measurements of the same network tend to give
	// the same timers.
	timerStep = 10 * time.Millisecond
)

// Timers returns the heartbeat interval and the election timeout for members
// whose worst pair has the median round trip p50 and the 99th percentile p99.
// Both are whole multiples of 10 ms. They are the same on every member.
//
// The heartbeat is one and a half round trips, so that an answer is back before the next one leaves. The election
// timeout covers ten slow round trips, as etcd's tuning guide recommends. Negative durations count as 0.
func Timers(p50, p99 time.Duration) (heartbeat, election time.Duration) {
	p50 = min(max(p50, 0), MaxElection)
	p99 = min(max(p99, 0), MaxElection)
	heartbeat = min(max(MinHeartbeat, roundUp(p50+p50/2)), MaxElection/minHeartbeats)
	election = max(MinElection, electionRTTs*max(heartbeat, roundUp(p99)), minHeartbeats*heartbeat)
	return heartbeat, min(election, MaxElection)
}

func roundUp(d time.Duration) time.Duration {
	return (d + timerStep - 1) / timerStep * timerStep
}
