package shaper

import (
	"math"
	"math/rand/v2"
	"time"

	"github.com/planetmesh/planetmesh/planet"
)

const (
	// independentGap is the gap between two packets, in units of the link's jitter, above which their delays are independent.
	independentGap = 8
	// maxSlope is the fastest change of the delay, in seconds per second. Below 1, no packet reaches its predecessor.
	maxSlope = 0.5

	// The Pareto distribution of shape 3 and scale 1.
	paretoMean      = 1.5
	paretoDeviation = 0.8660254037844386 // the square root of 3/4
)

// jitter is the deviation of a path's delay over time, in units of the link's jitter.
//
// If each packet drew an independent delay, the packets of a dense stream would wait for their slowest predecessor, because
// a path keeps their order. That would raise the mean delay.
//
// Instead the deviation is a zig-zag process: it rises linearly to a random turning point, falls linearly to the next,
// and so on. Each packet reads the current value. chooseTurn draws the turning points so that the process passes a value
// with a probability that is proportional to the density of the link's distribution there. The deviation therefore has
// that distribution at any packet rate.
type jitter struct {
	at           time.Duration // the time at which the deviation had value
	value, turn  float64       // the deviation moves from value to turn
	slope        float64       // 0 before the first packet
	distribution planet.Distribution
	source       rand.PCG // a separate source for the turning points, because their number depends on the times of the packets
}

// sample returns the deviation for a packet. It calls scatter exactly once, whether or not it needs the result, so that
// a seed repeats the losses of the path at any packet rate.
func (j *jitter) sample(r *rand.Rand, l *planet.Link, now time.Duration) float64 {
	independent := scatter(r, l.Distribution)
	gap := float64(now-j.at) / float64(l.Jitter)
	if j.slope == 0 || gap >= independentGap || j.distribution != l.Distribution {
		// The process starts again, from an independent value and in a random direction.
		*j = jitter{at: now, value: independent, distribution: l.Distribution}
		j.source.Seed(math.Float64bits(independent), 0)
		j.chooseTurn(math.Copysign(1, j.uniform()-0.5))
		return j.value
	}
	// Follow the zig-zag through the time since the last packet.
	for gap > 0 {
		untilTurn := (j.turn - j.value) / j.slope
		if gap < untilTurn {
			j.value += gap * j.slope
			break
		}
		gap -= untilTurn
		j.value = j.turn
		j.chooseTurn(math.Copysign(1, -j.slope))
	}
	j.at = max(j.at, now)
	return j.value
}

// chooseTurn draws the slope and the next turning point in a direction, which is 1 or -1. The deviation turns only where
// the density falls, or at a bound of the distribution. The probability that the deviation gets as far as a value is the
// density at that value, divided by the highest density on the way. Where the density falls, chooseTurn sets this ratio to
// a uniform random number, and solves for the value.
func (j *jitter) chooseTurn(direction float64) {
	j.slope = direction * maxSlope * (1 + j.uniform()) / 2
	switch {
	case j.distribution == planet.Normal: // The density is proportional to exp(-x*x/2), and so falls only beyond 0.
		beyondMode := max(0, direction*j.value)
		j.turn = direction * math.Sqrt(beyondMode*beyondMode-2*math.Log(j.uniform()))
	case j.distribution == planet.Pareto && direction > 0: // the density falls with the fourth power
		j.turn = standardPareto((j.value*paretoDeviation + paretoMean) / math.Pow(j.uniform(), 0.25))
	case j.distribution == planet.Pareto: // Downwards, the density rises until the lower bound.
		j.turn = standardPareto(1)
	default: // The uniform distribution has the bounds -1 and 1.
		j.turn = direction
	}
}

// uniform draws a number above 0 and up to 1, from the 53 random bits that a float64 can hold.
func (j *jitter) uniform() float64 { return float64(j.source.Uint64()>>11+1) / (1 << 53) }

// standardPareto shifts and scales a value of the Pareto distribution to the mean 0 and the standard deviation 1.
func standardPareto(x float64) float64 { return (x - paretoMean) / paretoDeviation }

// scatter draws an independent deviation from a distribution, with the mean 0.
func scatter(r *rand.Rand, d planet.Distribution) float64 {
	switch d {
	case planet.Normal:
		return r.NormFloat64()
	case planet.Pareto:
		return standardPareto(1 / math.Cbrt(1-r.Float64()))
	}
	return r.Float64()*2 - 1
}
