package schedule

import "slices"

// Shrink returns a short part of s that fails too. fails runs a schedule; if that breaks the invariant, it returns
// the schedule without the steps that were skipped or came after the violation.
func Shrink(s Schedule, fails func(Schedule) (Schedule, bool)) Schedule {
	try := func(change func([]Step) []Step) bool {
		c := s
		c.Steps = change(slices.Clone(s.Steps))
		c, ok := fails(c)
		if ok {
			s = c
		}
		return ok
	}
	for before := len(s.Steps) + 1; len(s.Steps) < before; {
		before = len(s.Steps)
		for size := max(before/4, 1); size > 0; size /= 2 {
			for end := len(s.Steps); end > 0; end = min(end-size, len(s.Steps)) {
				try(func(steps []Step) []Step { return slices.Delete(steps, max(end-size, 0), end) })
			}
		}
	}
	for i := 0; i < len(s.Steps); i++ {
		for i < len(s.Steps) && (s.Steps[i].Op == Wait || s.Steps[i].Op == Pause) && s.Steps[i].For > 2*Day {
			if !try(func(steps []Step) []Step { steps[i].For /= 2; return steps }) {
				break
			}
		}
	}
	return s
}
