package scenario

import (
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"slices"
)

// eventsPerSeed is the number of events after the first ACL.
const eventsPerSeed = 4

// random returns the generator for one decision. Each decision has its own, so a new dimension or a shrunk scenario
// leaves the other decisions of the seed as they were.
func random(seed uint64, decision string) *rand.Rand {
	h := fnv.New64a()
	fmt.Fprint(h, decision)
	return rand.New(rand.NewPCG(seed, h.Sum64()))
}

func pick[T any](r *rand.Rand, from []T) T { return from[r.IntN(len(from))] }

// Generate draws the scenario of a seed: two sites beside the hub, usually an ACL, and further events.
func Generate(seed uint64) Scenario {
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
	if r.IntN(4) > 0 {
		sc.Events = append(sc.Events, Event{Kind: ACLChange, Site: pick(r, sc.Sites).N})
	}
	for range eventsPerSeed {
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
	for i, e := range sc.Events {
		if slices.Contains(kindOf(e.Kind).ops, SetACL) {
			sc.Events[i].Rules = sc.drawRules(r, sc.Site(e.Site).Org())
		}
	}
	return sc
}

// drawRules draws an ACL for an organisation from the names and addresses of the scenario.
func (sc Scenario) drawRules(r *rand.Rand, org string) []string {
	from, to := []string{"any", "any"}, []string{"any", "any", "any"}
	for _, e := range sc.Endpoints() {
		if !e.InMesh() {
			continue
		}
		names := []string{"site:" + e.SiteName}
		for _, a := range e.Mesh {
			if prefix, err := a.Prefix(map[int]int{32: 24, 128: 64}[a.BitLen()]); err == nil && a.IsValid() {
				names = append(names, a.String(), prefix.String())
			}
		}
		if e.Site.Org() == org {
			to = append(to, "any", pick(r, names))
		}
		// The gateway chooses the source address of its containers, so no rule names that address alone.
		if e.Kind != Container && e.Kind != Gateway {
			from = append(from, pick(r, names), pick(r, append(names, "any", "org:"+e.Site.Org())))
		}
	}
	var rules []string
	for range 1 + r.IntN(6) {
		protocol := pick(r, []string{"", "", " tcp", " udp"})
		if protocol != "" && r.IntN(2) == 0 {
			protocol += pick(r, []string{" 22", " 80,40000", " 1-1023", " 32768-65535"})
		}
		rules = append(rules, fmt.Sprintf("%s from %s to %s%s", pick(r, []string{"allow", "deny"}), pick(r, from), pick(r, to), protocol))
	}
	if r.IntN(2) == 0 {
		rules = append(rules, "allow from "+pick(r, from)+" to any", "deny from any to any")
	}
	return rules
}
