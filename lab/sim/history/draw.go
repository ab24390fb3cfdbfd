package history

import (
	"cmp"
	"math"
	"math/rand/v2"
	"slices"
)

// Limits bound what Draw draws.
type Limits struct {
	Sites   int // at least 2
	Longest int // the longest fault in seconds, at least 2
}

// Simulated returns the history of a seed for the simulator. The cost of a history grows with its duration and with the
// square of its sites, so only some histories are long or have five sites.
func Simulated(seed uint64) History { return withFirstYear(drawForSimulator(seed)) }

func drawForSimulator(seed uint64) History {
	switch {
	case seed%50 == 0:
		h := Draw(seed, Limits{Sites: 3, Longest: 7200})
		h.Busy = false
		return h
	case seed%5 == 0:
		return Draw(seed, Limits{Sites: 5, Longest: 300})
	}
	return Draw(seed, Limits{Sites: 3 + int(seed%2), Longest: 300})
}

// Draw returns the history of a seed. At least one pair of its sites has a bound.
func Draw(seed uint64, limits Limits) History {
	d := drawer{Rand: rand.New(rand.NewPCG(seed, 0)), limits: limits}
	for {
		h := History{Seed: seed, Sites: d.sites(), Busy: d.oneIn(2)}
		h.Faults = d.faults(h.Sites)
		if len(h.Promised()) > 0 {
			return h
		}
	}
}

type drawer struct {
	*rand.Rand
	limits Limits
}

func (d drawer) oneIn(n int) bool { return d.IntN(n) == 0 }

func pick[T any](d drawer, values ...T) T { return values[d.IntN(len(values))] }

func (d drawer) sites() []Site {
	sites := make([]Site, 2+d.IntN(d.limits.Sites-1))
	for i := range sites {
		s := Site{Access: pick(d, Public, Public, HomeNAT, HomeNAT, Remapping, Symmetric, CGNAT), Unreachable: pick(d, 0, 0, 1, 2, 6)}
		if i == 0 {
			s.Access = Public
		}
		if s.Access == Public {
			s.Named = d.oneIn(2)
			s.Relay = i == 0 || d.oneIn(2)
		} else {
			s.NATTimeout = pick(d, 30, 120)
			s.Metered = d.oneIn(12)
		}
		sites[i] = s
	}
	// A metered gateway that has a peer tries its seeds only every 30 minutes.
	metered := slices.ContainsFunc(sites, func(s Site) bool { return s.Metered })
	sites[0].Seeded = sites[0].Named && !metered && d.oneIn(4)
	return sites
}

// kinds has the kinds of faults. A kind that is listed twice is drawn twice as often.
var kinds = []Kind{LossIn, LossIn, LossOut, LossOut, Outage, HeavyLoss, Stall, Suspend, Crash, NoRoute, NATReset, NewAddress, NewAddress}

// faults draws faults that overlap, follow each other at once, or leave the mesh some time to recover.
func (d drawer) faults(sites []Site) (faults []Fault) {
	previous := Fault{At: d.IntN(60), Site: d.IntN(len(sites))}
	for range 1 + d.IntN(6) {
		f := Fault{
			Kind: pick(d, kinds...),
			Site: pick(d, previous.Site, d.IntN(len(sites))),
			At:   pick(d, previous.At+d.IntN(previous.For+1), previous.End(), previous.End()+d.IntN(30)),
			For:  d.duration(),
		}
		switch f.Kind {
		case NATReset:
			f.For = 0
		case NewAddress:
			f.For = pick(d, 0, 0, d.IntN(60))
		case NoRoute:
			f.Other = (f.Site + 1 + d.IntN(len(sites)-1)) % len(sites)
			f.Permanent = d.oneIn(2)
		case Crash:
			f.Permanent = sites[f.Site].Relay && d.oneIn(2)
		default:
		}
		if f.Permanent {
			f.For = 0
		}
		faults = append(faults, f)
		previous = f
	}
	slices.SortStableFunc(faults, func(a, b Fault) int { return cmp.Compare(a.At, b.At) })
	return faults
}

// duration returns a uniform or a log-uniform duration, so that both short and long faults are common.
func (d drawer) duration() int {
	longest := d.limits.Longest
	return pick(d, 1+d.IntN(longest), int(math.Pow(float64(longest), d.Float64())))
}
