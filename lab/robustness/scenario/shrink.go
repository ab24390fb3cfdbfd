package scenario

import (
	"iter"
	"slices"
)

// Shrink drops sites, events, endpoints and rules, and simplifies sites, for as long as fails returns true. One run
// takes many seconds, so the largest reductions come first, and each is tried once.
func Shrink(sc Scenario, fails func(Scenario) bool) Scenario {
	for reduce := range reductions(sc) {
		smaller := sc.clone()
		reduce(&smaller)
		if smaller = smaller.Valid(); smaller.String() != sc.String() && fails(smaller) {
			sc = smaller
		}
	}
	return sc
}

// reductions name their part by its content, because earlier reductions change the positions.
func reductions(sc Scenario) iter.Seq[func(*Scenario)] {
	var all []func(*Scenario)
	all = append(all, func(c *Scenario) { c.Events = nil })
	for _, s := range sc.Sites {
		all = append(all, func(c *Scenario) { c.Sites = slices.DeleteFunc(c.Sites, func(o Site) bool { return o.N == s.N }) })
	}
	for _, e := range slices.Backward(sc.Events) {
		all = append(all, func(c *Scenario) {
			c.Events = slices.DeleteFunc(c.Events, func(o Event) bool { return o.Kind == e.Kind && o.Site == e.Site && slices.Equal(o.Rules, e.Rules) })
		})
	}
	for _, s := range sc.Sites {
		for _, v := range slices.Backward(s.Values) {
			all = append(all, func(c *Scenario) { // Valid puts the simplest value in the place of v
				if i := slices.IndexFunc(c.Sites, func(o Site) bool { return o.N == s.N }); i >= 0 {
					c.Sites[i].Values = slices.DeleteFunc(c.Sites[i].Values, func(o Value) bool { return o == v })
				}
			})
		}
	}
	for _, e := range sc.Events {
		for _, rule := range slices.Backward(e.Rules) { // a group can go only after the rule that uses it
			all = append(all, func(c *Scenario) {
				for i := range c.Events {
					c.Events[i].Rules = slices.DeleteFunc(c.Events[i].Rules, func(o string) bool { return o == rule })
				}
			})
		}
	}
	return slices.Values(all)
}

// Valid gives each site one possible value of each dimension, and drops the events that cannot happen.
func (sc Scenario) Valid() Scenario {
	valid := Scenario{Seed: sc.Seed}
	for _, s := range sc.Sites {
		site := Site{N: s.N}
		for _, dimension := range dimensions {
			i := slices.IndexFunc(dimension, func(c choice) bool { return s.Has(c.value) && site.satisfies(c.needs) })
			if v := dimension[max(i, 0)].value; v != absent {
				site.Values = append(site.Values, v)
			}
		}
		valid.Sites = append(valid.Sites, site)
	}
	for _, e := range sc.Events {
		if slices.ContainsFunc(events, func(k eventKind) bool { return k.value == e.Kind }) && valid.allows(e) {
			valid.Events = append(valid.Events, e)
		}
	}
	return valid
}

func (sc Scenario) clone() Scenario {
	sc.Sites, sc.Events = slices.Clone(sc.Sites), slices.Clone(sc.Events)
	for i := range sc.Sites {
		sc.Sites[i].Values = slices.Clone(sc.Sites[i].Values)
	}
	for i := range sc.Events {
		sc.Events[i].Rules = slices.Clone(sc.Events[i].Rules)
	}
	return sc
}
