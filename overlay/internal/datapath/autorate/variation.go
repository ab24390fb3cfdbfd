package autorate

import (
	"time"
)

const (
	// maxVariation is the most delay that is attributed to the link. A longer delay is a queue, or a stall of the link.
	maxVariation = 40 * time.Millisecond
	// A link varies if its variation is above calmVariation.
	//
	// On such a link, the falls understate the variation: packets that a busy link has held back queue behind each other,
	// so the delay falls more slowly than it rose. The part of the variation above calmVariation therefore counts
	// hiddenFactor times (allowance). Both constants are tuned on the links of links_test.go.
	calmVariation = 15 * time.Millisecond
	hiddenFactor  = 4
	// The variation is the second largest fall in the last variationPeriods, so that a single spike does not count.
	variationPeriod  = 500 * time.Millisecond
	variationPeriods = 32
)

// variation estimates how much of a path's delay does not depend on our load, as on a radio link.
//
// It remembers the last peak of the delay (top), and assumes that the peak was a queue of ours. Such a queue shrinks only
// while we send less than when it grew, and by no more than the difference. If a later delay is lower than that allows,
// the shortfall is a fall, and counts as variation.
//
// For example, the delay rises to 30 ms while we send 10 Mbit/s. If we then send 9 Mbit/s for 100 ms, a queue of ours
// still has at least 20 ms. A sample with a delay of 5 ms therefore shows a fall of 15 ms.
type variation struct {
	value time.Duration // the second largest fall in periods
	most  time.Duration // the largest fall in periods

	periods [variationPeriods]time.Duration // the largest fall in each; the present period is first
	began   time.Duration                   // when the present period began

	recent [rateSamples]Sample // newest first
	last   time.Duration       // the delay of the previous sample, as add has filtered it
	top    Sample              // the last maximum of that delay
	rate   float64             // our send rate while the delay rose to top, in bits a second
}

// add takes the next sample, and returns by how much its delay is lower than a queue of ours could be.
func (v *variation) add(s Sample) (fall time.Duration) {
	push(v.recent[:], s)
	// Filter the delay to the least of the last queueSamples probes. A shorter spike never passes for a queue anyway.
	for _, r := range v.recent[:queueSamples] {
		s.Delay = min(s.Delay, r.Delay)
	}
	ours := v.leastOwnQueue(s)
	v.updateTop(s, ours)
	v.last = s.Delay
	fall = max(ours-s.Delay, 0)
	v.note(fall)
	v.updatePeriods()
	return fall
}

// leastOwnQueue returns the delay that would be left at a sample if the delay of top was a queue of ours.
func (v *variation) leastOwnQueue(s Sample) time.Duration {
	if v.rate <= 0 {
		return 0
	}
	// sending is the time that the bytes since top take at the rate of top. The queue can have drained only in the rest of the time.
	sending := time.Duration(float64(s.Bytes-v.top.Bytes) * 8 / v.rate * float64(time.Second))
	drained := max(s.Sent-v.top.Sent-sending, 0)
	return v.top.Delay - drained
}

// updateTop makes a sample the new top if the delay rises, or if the top is old. ours is the result of leastOwnQueue.
func (v *variation) updateTop(s Sample, ours time.Duration) {
	// Measure the send rate while the queue grew: from the oldest recent sample since which the queue has not run empty.
	first := queueSamples - 1
	for first+1 < len(v.recent) && v.recent[first+1].Delay > hysteresis {
		first++
	}
	rate := sendRate(v.recent[first], s)

	reachesTop := s.Delay >= v.top.Delay
	risesAgain := ours <= 0 && s.Delay > v.last
	topIsOld := s.Sent-v.top.Sent > 2*variationPeriod
	switch {
	case reachesTop || risesAgain:
		v.top = s
		v.rate = rate
	case topIsOld:
		v.top = s
		v.rate = max(v.rate, rate)
	}
}

// updatePeriods begins a new period if one is due, and sets value and most.
func (v *variation) updatePeriods() {
	// A period ends only between two falls, so that none counts twice. A pause of the traffic forgets nothing.
	if v.top.Sent-v.began >= variationPeriod {
		push(v.periods[:], 0)
		v.began = v.top.Sent
	}
	v.value = 0
	v.most = 0
	// One pass finds the largest fall (most) and the second largest fall (value).
	for _, d := range v.periods {
		v.value = max(v.value, min(d, v.most))
		v.most = max(v.most, d)
	}
}

// note records a delay that was no queue of ours as a fall in the present period.
func (v *variation) note(d time.Duration) { v.periods[0] = max(v.periods[0], min(d, maxVariation)) }

func (v *variation) varies() bool { return v.value > calmVariation }

// allowance is the delay that the link may have without a queue of ours.
func (v *variation) allowance() time.Duration {
	return min(v.value+(hiddenFactor-1)*max(v.value-calmVariation, 0), maxVariation)
}

// push puts x first, and drops the last element.
func push[T any](s []T, x T) {
	copy(s[1:], s)
	s[0] = x
}
