package scenario

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
)

// eventsPerSeed are the numbers of events after the first policies, from which a seed draws.
var eventsPerSeed = []int{4, 4, 5}

// random returns the generator for one decision. Each decision has its own, so a new dimension or a shrunk scenario
// leaves the other decisions of the seed as they were.
func random(seed uint64, decision string) *rand.Rand {
	h := fnv.New64a()
	fmt.Fprint(h, decision)
	return rand.New(rand.NewPCG(seed, h.Sum64()))
}

func pick[T any](r *rand.Rand, from []T) T { return from[r.IntN(len(from))] }

// Generate draws the scenario of a seed: two sites beside the hub, a policy for each organisation, and further events.
func Generate(seed uint64) Scenario {
	sc := outline(seed)
	r := random(seed, "rules")
	for i := range sc.Events {
		sc.drawDetails(r, &sc.Events[i])
	}
	return sc
}

// outline draws the sites and the kinds of events.
func outline(seed uint64) Scenario {
	sc := Scenario{Seed: seed}
	for n := 2; n <= 3; n++ {
		s := Site{N: n}
		for _, dimension := range dimensions {
			var values []Value
			for _, c := range dimension {
				if s.satisfies(c.needs) {
					values = append(values, slices.Repeat([]Value{c.value}, c.weight)...)
				}
			}
			if v := pick(random(seed, fmt.Sprint(n, dimension[len(dimension)-1].value)), values); v != absent {
				s.Values = append(s.Values, v)
			}
		}
		sc.Sites = append(sc.Sites, s)
	}
	r := random(seed, "events")
	add := func(drawn bool, kind Value, s Site) bool {
		e := Event{Kind: kind, Site: s.N}
		if !drawn || !sc.allows(e) {
			return false
		}
		sc.Events = append(sc.Events, e)
		return true
	}
	for _, s := range sc.AllSites() {
		add(s.N == 3 && r.IntN(4) == 0, LaterJoin, s)
		if s.N == Hub.N || s.Has(OwnOrg) {
			hasDocument := add(r.IntN(2) == 0, Document, s)
			add(!hasDocument, ACLChange, s)
		}
		add(s.Has(Differing) || r.IntN(3) == 0, LocalRules, s)
	}
	for range pick(random(seed, "number of events"), eventsPerSeed) {
		var possible []Event
		for _, s := range sc.Sites {
			for _, k := range events {
				if e := (Event{Kind: k.value, Site: s.N}); sc.allows(e) {
					possible = append(possible, slices.Repeat([]Event{e}, k.weight)...)
				}
			}
		}
		if len(possible) > 0 {
			sc.Events = append(sc.Events, pick(r, possible))
		}
	}
	return sc
}

// drawDetails draws the rules, the default verdict and the imports of an event.
func (sc Scenario) drawDetails(r *rand.Rand, e *Event) {
	s := sc.Site(e.Site)
	switch e.Kind {
	case Document:
		e.Deny = r.IntN(2) == 0
		if r.IntN(2) == 0 {
			e.Imports = sc.drawImports(r, func(other Site) bool { return other.Org() == s.Org() })
		}
	case AcceptList:
		e.Imports = sc.drawImports(r, func(other Site) bool { return other.N == s.N })
		for _, own := range s.Ranges() {
			e.Imports = append(e.Imports, Import{Prefix: own})
		}
	}
	if slices.ContainsFunc(kindOf(e.Kind).ops, Op.SetsRules) {
		e.Rules = sc.drawRules(r, *e)
	}
}
