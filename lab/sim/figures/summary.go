package figures

import (
	"math"
	"slices"

	"github.com/planetmesh/planetmesh/lab/generated"
)

// Summary is what a group of figures comes to.
type Summary struct {
	Count  int // figures
	Misses int // of these, those that did not reach what was waited for
	// Idle and During are medians in bytes per gateway per second, of the figures that have them.
	Idle, During float64

	took []Figure // in order of Took
}

// Summarise sums up figures of one kind; the zero Summary if there are none.
func Summarise(figures []Figure) Summary {
	s := Summary{Count: len(figures), took: slices.Clone(figures)}
	if s.Count == 0 {
		return s
	}
	slices.SortStableFunc(s.took, func(a, b Figure) int {
		switch {
		case a.Reached != b.Reached && a.Reached:
			return -1
		case a.Reached != b.Reached:
			return 1
		}
		return int(a.Took - b.Took)
	})
	var idle, during []float64
	for _, f := range figures {
		if !f.Reached {
			s.Misses++
		}
		if f.Idle > 0 {
			idle = append(idle, f.Idle)
		}
		if f.During > 0 {
			during = append(during, f.During)
		}
	}
	s.Idle, s.During = generated.Median(idle), generated.Median(during)
	return s
}

// quantile returns the figure of nearest rank; misses come last.
func (s Summary) quantile(q float64) Figure {
	rank := int(math.Ceil(q * float64(len(s.took))))
	return s.took[max(rank, 1)-1]
}

// AtLeast reports whether the quantile q of Took is the limit of a miss.
func (s Summary) AtLeast(q float64) bool {
	return s.Count > 0 && !s.quantile(q).Reached
}
