package scenario

import (
	"fmt"
	"slices"
	"strings"
)

// Coverage is the set of pairs of values that have met at one site. The events at a site count as its values.
type Coverage map[[2]Value]bool

// Add counts the pairs of a scenario.
func (c Coverage) Add(sc Scenario) {
	for _, s := range sc.Sites {
		values := slices.Clone(s.Values)
		for _, e := range sc.Events {
			if e.Site == s.N {
				values = append(values, e.Kind)
			}
		}
		for _, a := range values {
			for _, b := range values {
				c[[2]Value{a, b}] = true
			}
		}
	}
}

// Missing returns the possible pairs that are not covered, and the number of all possible pairs.
func (c Coverage) Missing() (missing []string, possible int) {
	all := slices.Clone(dimensions)
	for _, k := range events {
		all = append(all, []choice{k.choice})
	}
	for i, dimension := range all {
		for _, a := range dimension {
			for _, b := range slices.Concat(all[i+1:]...) {
				if a.value == absent || b.value == absent || excludes(a, b) || excludes(b, a) {
					continue
				}
				if possible++; !c[[2]Value{a.value, b.value}] {
					missing = append(missing, fmt.Sprintf("%s+%s", a.value, b.value))
				}
			}
		}
	}
	return missing, possible
}

// excludes reports whether a needs the lack of b or another value of b's dimension, or is an event that excludes b.
func excludes(a, b choice) bool {
	if slices.Contains(a.needs, "!"+b.value) || slices.Contains(exclusive, [2]Value{a.value, b.value}) {
		return true
	}
	return slices.ContainsFunc(dimensions, func(dimension []choice) bool {
		contains := func(v Value) bool { return slices.ContainsFunc(dimension, func(c choice) bool { return c.value == v }) }
		mayCoexist := func(v string) bool { return Value(v) == b.value || !contains(Value(v)) }
		return contains(b.value) && slices.ContainsFunc(a.needs, func(need Value) bool {
			return !slices.ContainsFunc(strings.Split(string(need), "|"), mayCoexist)
		})
	})
}
