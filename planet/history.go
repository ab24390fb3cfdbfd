package planet

import (
	"cmp"
	"math"
	"slices"
	"time"
)

const (
	resolution   = 10 * time.Microsecond // of times that are measured or reckoned
	outageProbes = 5                     // consecutive probes without a reply
	// chance is how many standard errors a Window must be away from those before it to be
	// a change. A day has 8,640 of them; by the normal distribution 5 happen once in 1.7 million.
	chance = 5
	// iqrOfNormal is the distance of the quartiles of the normal distribution, and medianError
	// how much more its median scatters than its mean.
	iqrOfNormal, medianError = 1.349, 1.253
)

// outage is a link that nothing passes.
var outage = Link{Loss: 1}

// history is what is kept of a pair of sites: a few numbers for each time in which nothing changed.
type history struct {
	spells  []spell
	outages [][2]time.Duration // from, until

	silence struct { // up to now
		since       time.Duration
		turns, lost int
	}
}

// spell sums up round trips. Times are nanoseconds.
type spell struct {
	at             time.Duration
	answered, lost float64
	median, spread float64 // means over its windows
	mtu            int
}

// add takes in one Window, as all gateways of both sites saw it.
func (h *history) add(at, gap time.Duration, series []Series) {
	// A dead gateway beside a living one is no loss on the line.
	if living := slices.DeleteFunc(slices.Clone(series), func(s Series) bool { return slices.Max(s.RTTs) <= 0 }); len(living) > 0 {
		series = living
	}
	next := spell{at: at}
	var rtts []float64
	for turn := range series[0].RTTs {
		now, lost := at+time.Duration(turn)*gap, 0
		for _, s := range series {
			if s.RTTs[turn] > 0 {
				rtts = append(rtts, float64(s.RTTs[turn]))
			} else {
				lost++
			}
		}
		next.lost += float64(h.turn(now, lost, lost == len(series)))
	}
	if len(rtts) == 0 {
		return
	}
	for _, s := range series {
		if s.MTU > 0 {
			next.mtu = min(cmp.Or(next.mtu, s.MTU), s.MTU)
		}
	}
	slices.Sort(rtts)
	next.answered, next.median = float64(len(rtts)), quantile(rtts, 0.5)
	next.spread = (quantile(rtts, 0.75) - quantile(rtts, 0.25)) / iqrOfNormal
	if n := len(h.spells); n > 0 && h.spells[n-1].goesOnAs(next) {
		h.spells[n-1].merge(next)
	} else {
		h.spells = append(h.spells, next)
	}
}

// turn takes in the probes of one moment, and returns how many are now known to be lost outside of an outage.
func (h *history) turn(now time.Duration, lost int, silent bool) int {
	s := &h.silence
	if silent {
		if s.turns == 0 {
			s.since = now
		}
		s.turns, s.lost = s.turns+1, s.lost+lost
		return 0
	}
	if s.turns >= outageProbes {
		h.outages = append(h.outages, [2]time.Duration{s.since, now})
	} else {
		lost += s.lost
	}
	s.turns, s.lost = 0, 0
	return lost
}

func quantile(sorted []float64, q float64) float64 {
	whole, part := math.Modf(max(0, q*float64(len(sorted))-0.5))
	return sorted[int(whole)]*(1-part) + sorted[min(int(whole)+1, len(sorted)-1)]*part
}

func (s *spell) goesOnAs(next spell) bool {
	const unfelt = float64(500 * time.Microsecond)
	scatter := chance * medianError * math.Sqrt(1/s.answered+1/next.answered)
	n, m := s.answered+s.lost, next.answered+next.lost
	loss := (s.lost + next.lost) / (n + m)
	return s.mtu == next.mtu &&
		math.Abs(s.median-next.median) <= max(unfelt, scatter*max(s.spread, next.spread)) &&
		math.Abs(math.Log((s.spread+unfelt)/(next.spread+unfelt))) <= scatter &&
		math.Abs(s.lost/n-next.lost/m) <= chance*math.Sqrt(loss*(1-loss)*(1/n+1/m))+2/min(n, m) // rare losses are far from normal
}

func (s *spell) merge(next spell) {
	s.answered, s.lost = s.answered+next.answered, s.lost+next.lost
	weight := next.answered / s.answered
	s.median += weight * (next.median - s.median)
	s.spread += weight * (next.spread - s.spread)
}

// link is one of two equal directions that together have these round-trip times.
func (s *spell) link() Link {
	l := Link{
		Delay:  time.Duration(s.median / 2).Round(resolution),
		Jitter: time.Duration(s.spread / math.Sqrt2).Round(resolution),
		Loss:   math.Round((1-math.Sqrt(s.answered/(s.answered+s.lost)))*1e6) / 1e6,
		MTU:    s.mtu,
	}
	if l.Jitter > 0 {
		l.Distribution = Normal
	}
	return l
}

// changes have no Pair. The first is at 0: before a pair was measured, it is taken as it was then.
func (h *history) changes() (out []Change) {
	outages, spells := slices.Clone(h.outages), h.spells
	if len(spells) == 0 {
		return []Change{{Link: outage}}
	}
	moments := []time.Duration{0}
	for _, o := range outages {
		moments = append(moments, o[:]...)
	}
	if h.silence.turns >= outageProbes {
		outages, moments = append(outages, [2]time.Duration{h.silence.since, math.MaxInt64}), append(moments, h.silence.since)
	}
	for _, s := range spells {
		moments = append(moments, s.at)
	}
	slices.Sort(moments)
	for _, at := range moments {
		for len(spells) > 1 && spells[1].at <= at {
			spells = spells[1:]
		}
		for len(outages) > 0 && outages[0][1] <= at {
			outages = outages[1:]
		}
		l := spells[0].link()
		if len(outages) > 0 && outages[0][0] <= at {
			l = outage
		}
		if len(out) == 0 || out[len(out)-1].Link != l {
			out = append(out, Change{At: at, Link: l})
		}
	}
	return out
}
