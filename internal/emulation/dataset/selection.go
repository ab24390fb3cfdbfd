package dataset

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/planet"
)

// selection returns the locations that become sites: those of Options.Sites in that order, then the others in the
// order of the input.
func (d *Dataset) selection(g graph, names []string) ([]uint16, error) {
	var chosen, others []uint16
	for _, name := range d.o.Sites {
		i := slices.Index(names, name)
		if i < 0 {
			i = slices.Index(names, siteName(name))
		}
		if i < 0 || slices.Contains(chosen, uint16(i)) {
			return nil, fmt.Errorf("--sites has %.40q: want each of these at most once: %s", name, textfmt.List(names, mostListed))
		}
		chosen = append(chosen, uint16(i))
	}
	if len(chosen) == 0 || d.o.Pick > 0 {
		var unmeasured []string
		for i, row := range g {
			switch {
			case slices.Contains(chosen, uint16(i)):
			case len(row) == 0:
				unmeasured = append(unmeasured, names[i])
			default:
				others = append(others, uint16(i))
			}
		}
		if len(unmeasured) > 0 {
			d.notef("left out, without any measurement: %s", textfmt.List(unmeasured, mostListed))
		}
	}
	n := len(chosen) + len(others)
	if d.o.Pick > 0 {
		if least, most := max(2, len(chosen)), min(n, planet.MaxSites); d.o.Pick < least || d.o.Pick > most {
			return nil, fmt.Errorf("--pick %d: want %d to %d", d.o.Pick, least, most)
		}
		return append(chosen, d.pick(g, names, chosen, others)...), nil
	}
	if n < 2 || n > planet.MaxSites {
		return nil, fmt.Errorf("%d sites: want 2 to %d; choose them with --pick N or --sites", n, planet.MaxSites)
	}
	return append(chosen, others...), nil
}

// pick draws locations at random, so that their delays are distributed like those of all. Each draw is among the
// locations that were measured against most of those before it, which avoids gaps. The order is that of a hash, and
// depends neither on the order of the input nor on the version of Go.
func (d *Dataset) pick(g graph, names []string, chosen, candidates []uint16) (picked []uint16) {
	order, measured, mostPairs := make([][sha256.Size]byte, len(g)), make([]int, len(g)), 0
	for _, i := range candidates {
		mostPairs = max(mostPairs, len(g[i]))
	}
	for _, i := range candidates {
		order[i] = sha256.Sum256(fmt.Append(nil, d.o.Seed, "/", names[i]))
		if order[i][0] = 0; 2*len(g[i]) < mostPairs { // seldom measured, and a poor start
			order[i][0] = 1
		}
	}
	slices.SortFunc(candidates, func(a, b uint16) int { return bytes.Compare(order[a][:], order[b][:]) })
	take := func(i uint16) {
		for _, s := range g[i] {
			measured[s.to]++
		}
	}
	for _, i := range chosen {
		take(i)
	}
	for len(chosen)+len(picked) < d.o.Pick {
		best := slices.MaxFunc(candidates, func(a, b uint16) int { return measured[a] - measured[b] }) // the first of equals
		take(best)
		picked, candidates = append(picked, best), slices.DeleteFunc(candidates, func(i uint16) bool { return i == best })
	}
	slices.Sort(picked)
	return picked
}
