package phase

import (
	"slices"
	"strings"
)

// Without returns the list without some steps, and keeps the order. A step that depended on a removed step inherits
// the dependencies of that step. Dependencies that match no remaining step are dropped.
func (l List) Without(drop func(Step) bool) List {
	dropped := make([]bool, len(l))
	for i, s := range l {
		dropped[i] = drop(s)
	}
	var out List
	for i, s := range l {
		if dropped[i] {
			continue
		}
		open, seen := slices.Clone(s.Needs), map[string]bool{}
		s.Needs = nil
		for ; len(open) > 0; open = open[1:] {
			need, remains := open[0], false
			if seen[need] {
				continue
			}
			seen[need] = true
			for j, other := range l {
				switch {
				case j == i, other.ID != need && !(strings.HasSuffix(need, "/") && strings.HasPrefix(other.ID, need)):
				case dropped[j]:
					open = append(open, other.Needs...)
				default:
					remains = true
				}
			}
			if remains {
				s.Needs = append(s.Needs, need)
			}
		}
		out = append(out, s)
	}
	return out
}
