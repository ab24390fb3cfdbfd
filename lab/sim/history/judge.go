package history

import (
	"fmt"
	"time"
)

// steadyFor is for how many seconds in a row a pair must carry packets to count as reconnected.
const steadyFor = 10

// Result is the outcome of a history.
type Result struct {
	// Late has a line for each pair that did not reconnect within its bound.
	Late []string `json:",omitempty"`
	// FalseUp has a line for each gateway that reported a peer as up while no packets passed.
	FalseUp []string `json:",omitempty"`
	// WrongHealth has a line for each gateway whose health has not followed the state of the mesh.
	WrongHealth []string `json:",omitempty"`
	// Slowest and SlowestLonger are the longest times to reconnect among the pairs with Bound and with LongerBound.
	Slowest, SlowestLonger time.Duration
}

// Judge follows the pairs of a history after its last fault.
type Judge struct {
	// Patience is added to each bound, for real daemons on a busy machine.
	Patience time.Duration
	Result   Result

	waiting []waitingPair
}

type waitingPair struct {
	Pair
	since  time.Duration // when the current run of good rounds began
	rounds int
}

// NewJudge returns a Judge that waits for all promised pairs.
func NewJudge(h History) *Judge {
	j := new(Judge)
	for _, p := range h.Promised() {
		j.waiting = append(j.waiting, waitingPair{Pair: p})
	}
	return j
}

// Done reports whether each pair has reconnected or missed its bound.
func (j *Judge) Done() bool { return len(j.waiting) == 0 }

// Round takes the result of the packets that were sent at a time after the last fault. Call it once a second. passed
// reports whether the packets between two sites have arrived in both directions.
func (j *Judge) Round(at time.Duration, passed func(a, b int) bool) {
	var waiting []waitingPair
	for _, p := range j.waiting {
		if p.rounds == 0 {
			p.since = at
		}
		p.rounds++
		if !passed(p.A, p.B) {
			p.rounds = 0
		}
		switch {
		case p.since > p.Bound+j.Patience:
			j.Result.Late = append(j.Result.Late, fmt.Sprintf("sites %d and %d carry no packets %v after the last fault", p.A, p.B, p.Bound))
		case p.rounds < steadyFor:
			waiting = append(waiting, p)
		case p.Bound == Bound:
			j.Result.Slowest = max(j.Result.Slowest, p.since)
		default:
			j.Result.SlowestLonger = max(j.Result.SlowestLonger, p.since)
		}
	}
	j.waiting = waiting
}
