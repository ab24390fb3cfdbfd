package dataset

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/planet"
)

// selection returns the locations that become sites. names has the site name of each location.
//
// The locations that Options.Sites names come first, in that order. With Options.Pick, random other locations fill the
// list up to that number, in the order of the input. Without either option, all measured locations become sites.
func (d *Dataset) selection(g graph, names []string) ([]uint16, error) {
	var chosen, others []uint16
	for _, name := range d.options.Sites {
		i := slices.Index(names, name)
		if i < 0 {
			i = slices.Index(names, siteName(name))
		}
		if i < 0 || slices.Contains(chosen, uint16(i)) {
			return nil, fmt.Errorf("--sites has %.40q: want each of these at most once: %s", name, textfmt.List(names, mostListed))
		}
		chosen = append(chosen, uint16(i))
	}
	if len(chosen) == 0 || d.options.Pick > 0 {
		var unmeasured []string
		for i, row := range g {
			switch {
			case slices.Contains(chosen, uint16(i)): // already chosen by name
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
	if d.options.Pick > 0 {
		if least, most := max(2, len(chosen)), min(n, planet.MaxSites); d.options.Pick < least || d.options.Pick > most {
			return nil, fmt.Errorf("--pick %d: want %d to %d", d.options.Pick, least, most)
		}
		return append(chosen, d.pick(g, names, chosen, others)...), nil
	}
	if n < 2 || n > planet.MaxSites {
		return nil, fmt.Errorf("%d sites: want 2 to %d; choose them with --pick N or --sites", n, planet.MaxSites)
	}
	return append(chosen, others...), nil
}

// pick returns the candidates that fill chosen up to Options.Pick sites. It draws them at random, so that their delays
// are distributed like the delays of all locations. Each draw is among the candidates that were measured against the
// most sites so far, which avoids gaps. The random order comes from a hash of the seed and the name, and therefore
// depends neither on the order of the input nor on the version of Go.
func (d *Dataset) pick(g graph, names []string, chosen, candidates []uint16) (picked []uint16) {
	mostPairs := 0
	for _, i := range candidates {
		mostPairs = max(mostPairs, len(g[i]))
	}
	order := make([][sha256.Size]byte, len(g)) // the sort key of each candidate
	for _, i := range candidates {
		order[i] = sha256.Sum256(fmt.Append(nil, d.options.Seed, "/", names[i]))
		// The first byte puts the locations that were seldom measured last, because they would be a poor start.
		order[i][0] = 0
		if 2*len(g[i]) < mostPairs {
			order[i][0] = 1
		}
	}
	slices.SortFunc(candidates, func(a, b uint16) int { return bytes.Compare(order[a][:], order[b][:]) })
	measured := make([]int, len(g)) // against how many of the sites so far each location was measured
	countSite := func(i uint16) {
		for _, s := range g[i] {
			measured[s.to]++
		}
	}
	for _, i := range chosen {
		countSite(i)
	}
	for len(chosen)+len(picked) < d.options.Pick {
		best := slices.MaxFunc(candidates, func(a, b uint16) int { return measured[a] - measured[b] }) // the first of equals
		countSite(best)
		picked = append(picked, best)
		candidates = slices.DeleteFunc(candidates, func(i uint16) bool { return i == best })
	}
	slices.Sort(picked)
	return picked
}
