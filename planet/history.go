package planet

import (
	"cmp"
	"math"
	"slices"
	"time"
)

// A recording would be huge and noisy with a Change for each Window. The recorder therefore merges consecutive Windows into
// one period, as long as their RTT and loss differ by no more than chance explains. Each period becomes one Change.
// A run of outageProbes turns without any reply is an outage, which gets its own Changes with the exact times.

const (
	resolution   = 10 * time.Microsecond // measured and computed delays are rounded to this
	outageProbes = 5                     // so many consecutive probes without a reply are an outage
	// significance is by how many standard errors a Window must differ from the preceding Windows to count as a change.
	// A day has 8,640 Windows. In a normal distribution, a deviation of 5 standard errors happens once in 1.7 million.
	significance = 5
	// iqrOfNormal is the interquartile range of the normal distribution, in standard deviations.
	iqrOfNormal = 1.349
	// medianError is the standard error of the median of normal samples, as a multiple of the standard error of their mean.
	medianError = 1.253
)

// outage is a link that loses all packets.
var outage = Link{Loss: 1}

// history condenses the measurements between two sites. It keeps a few statistics for each period in which the link did
// not change. Outages are kept separately, and their probes do not count towards the loss of a period.
type history struct {
	periods []period   // in the order of time
	outages []timeSpan // the outages that have ended, in the order of time

	// silence is the current run of turns without any reply. A turn is one probe of each series, at the same moment.
	silence struct {
		since       time.Duration // when the first of these turns began
		turns, lost int           // the number of these turns, and of their probes
	}
}

// timeSpan is the time of an outage, since the start of the recording.
type timeSpan struct{ from, until time.Duration }

// period has the statistics of consecutive Windows in which the link did not change.
type period struct {
	at             time.Duration // when the period began
	answered, lost float64       // numbers of probes
	// median and spread describe the round-trip times, in nanoseconds. spread estimates the standard deviation.
	// Both are weighted means over the Windows of the period.
	median, spread float64
	mtu            int // the smallest MTU that a gateway has reported; 0: none
}

// add records one Window that began at the time at. series has the measurements of all gateways of both sites, with gap
// between two probes. The Window extends the last period, or starts a new period if the link has changed.
func (h *history) add(at, gap time.Duration, series []Series) {
	// A series without any reply is ignored if another series has replies. In that case one gateway is down, and the link
	// between the sites has lost nothing.
	hasNoReply := func(s Series) bool { return slices.Max(s.RTTs) <= 0 }
	if withReplies := slices.DeleteFunc(slices.Clone(series), hasNoReply); len(withReplies) > 0 {
		series = withReplies
	}
	next := period{at: at}
	var rtts []float64
	for turn := range series[0].RTTs {
		now := at + time.Duration(turn)*gap
		lost := 0
		for _, s := range series {
			if s.RTTs[turn] > 0 {
				rtts = append(rtts, float64(s.RTTs[turn]))
			} else {
				lost++
			}
		}
		silent := lost == len(series)
		next.lost += float64(h.addTurn(now, lost, silent))
	}
	if len(rtts) == 0 { // without an RTT there is no period, and h.silence has counted the probes
		return
	}
	for _, s := range series {
		if s.MTU > 0 {
			next.mtu = min(cmp.Or(next.mtu, s.MTU), s.MTU) // the smallest MTU, where 0 is unset
		}
	}
	slices.Sort(rtts)
	next.answered = float64(len(rtts))
	next.median = quantile(rtts, 0.5)
	next.spread = (quantile(rtts, 0.75) - quantile(rtts, 0.25)) / iqrOfNormal // quartiles are robust against outliers
	if n := len(h.periods); n > 0 && h.periods[n-1].continuesWith(next) {
		h.periods[n-1].merge(next)
	} else {
		h.periods = append(h.periods, next)
	}
}

// addTurn records the probes of one moment: lost is the number without a reply, and silent says that all of them are lost.
// It returns how many probes count as ordinary loss. The probes of silent turns are counted only when a reply ends the
// silence, and only if the silence was too short for an outage.
func (h *history) addTurn(now time.Duration, lost int, silent bool) int {
	s := &h.silence
	if silent {
		if s.turns == 0 {
			s.since = now
		}
		s.turns++
		s.lost += lost
		return 0
	}
	if s.turns >= outageProbes {
		h.outages = append(h.outages, timeSpan{from: s.since, until: now})
	} else {
		lost += s.lost
	}
	s.turns, s.lost = 0, 0
	return lost
}

// quantile returns the q-quantile of sorted values, with linear interpolation between the two nearest values.
func quantile(sorted []float64, q float64) float64 {
	// Of n values, the value with the index i stands for the quantile (i + 0.5) / n.
	whole, part := math.Modf(max(0, q*float64(len(sorted))-0.5))
	return sorted[int(whole)]*(1-part) + sorted[min(int(whole)+1, len(sorted)-1)]*part
}

// continuesWith reports whether next has the same MTU as the period, and differs in median, spread and loss by no more than
// chance explains.
func (s *period) continuesWith(next period) bool {
	const negligible = float64(500 * time.Microsecond) // a smaller difference of times does not count as a change
	// tolerance is the significant difference of two medians, in standard deviations of the round-trip time.
	tolerance := significance * medianError * math.Sqrt(1/s.answered+1/next.answered)
	sameMedian := math.Abs(s.median-next.median) <= max(negligible, tolerance*max(s.spread, next.spread))
	// The spreads are compared by their ratio. Adding negligible keeps two tiny spreads from having a large ratio.
	sameSpread := math.Abs(math.Log((s.spread+negligible)/(next.spread+negligible))) <= tolerance

	// The losses are compared as two proportions, with a z-test. The test allows two more lost probes, because rare losses
	// are far from normally distributed.
	n, m := s.answered+s.lost, next.answered+next.lost // the numbers of probes
	loss := (s.lost + next.lost) / (n + m)
	standardError := math.Sqrt(loss * (1 - loss) * (1/n + 1/m))
	twoProbes := 2 / min(n, m)
	sameLoss := math.Abs(s.lost/n-next.lost/m) <= significance*standardError+twoProbes

	return s.mtu == next.mtu && sameMedian && sameSpread && sameLoss
}

// merge adds the probes of next to the period.
func (s *period) merge(next period) {
	s.answered += next.answered
	s.lost += next.lost
	weight := next.answered / s.answered
	s.median += weight * (next.median - s.median)
	s.spread += weight * (next.spread - s.spread)
}

// link returns the Link that, in both directions, reproduces the period's round trips. A round trip passes the link twice,
// so the delays and the variances add up, and the probabilities of delivery multiply.
func (s *period) link() Link {
	oneWayDelivery := math.Sqrt(s.answered / (s.answered + s.lost))
	l := Link{
		Delay:  time.Duration(s.median / 2).Round(resolution),
		Jitter: time.Duration(s.spread / math.Sqrt2).Round(resolution),
		Loss:   math.Round((1-oneWayDelivery)*1e6) / 1e6, // six decimals
		MTU:    s.mtu,
	}
	if l.Jitter > 0 {
		l.Distribution = Normal
	}
	return l
}

// changes returns the history as Changes without a Pair. The first change is at 0, because the first measurement also
// stands for the time before it. A pair that has never had a reply is one outage.
func (h *history) changes() (out []Change) {
	outages := slices.Clone(h.outages)
	periods := h.periods
	if len(periods) == 0 {
		return []Change{{Link: outage}}
	}
	moments := []time.Duration{0} // the times at which the link may change
	for _, o := range outages {
		moments = append(moments, o.from, o.until)
	}
	if h.silence.turns >= outageProbes { // an outage is still in progress
		outages = append(outages, timeSpan{from: h.silence.since, until: math.MaxInt64})
		moments = append(moments, h.silence.since)
	}
	for _, s := range periods {
		moments = append(moments, s.at)
	}
	slices.Sort(moments)
	for _, at := range moments {
		// Drop the periods and outages that have ended by this moment.
		for len(periods) > 1 && periods[1].at <= at {
			periods = periods[1:]
		}
		for len(outages) > 0 && outages[0].until <= at {
			outages = outages[1:]
		}
		l := periods[0].link()
		if len(outages) > 0 && outages[0].from <= at {
			l = outage
		}
		if len(out) == 0 || out[len(out)-1].Link != l {
			out = append(out, Change{At: at, Link: l})
		}
	}
	return out
}
