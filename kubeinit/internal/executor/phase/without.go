package phase

import (
	"slices"
	"strings"
)

// Without returns the list without the steps that drop selects, and keeps the order. A step that depended on a removed
// step inherits the dependencies of that step: if C needs B, B needs A, and B is removed, then C needs A. Dependencies
// that match no remaining step are dropped.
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
		s.Needs = l.remainingNeeds(i, dropped)
		out = append(out, s)
	}
	return out
}

// remainingNeeds returns the dependencies that step i has once the dropped steps are gone. It follows the dependencies
// of dropped steps breadth first.
func (l List) remainingNeeds(i int, dropped []bool) []string {
	var needs []string
	seen := map[string]bool{}
	for queue := slices.Clone(l[i].Needs); len(queue) > 0; queue = queue[1:] {
		need := queue[0]
		if seen[need] {
			continue
		}
		seen[need] = true
		remains := false // need may be a prefix that matches both dropped and remaining steps
		for j, other := range l {
			if j == i || !matchesNeed(other.ID, need) {
				continue
			}
			if dropped[j] {
				queue = append(queue, other.Needs...)
			} else {
				remains = true
			}
		}
		if remains {
			needs = append(needs, need)
		}
	}
	return needs
}

// matchesNeed reports whether an entry of Step.Needs refers to the step with the given ID.
func matchesNeed(id, need string) bool {
	if strings.HasSuffix(need, "/") {
		return strings.HasPrefix(id, need)
	}
	return id == need
}
