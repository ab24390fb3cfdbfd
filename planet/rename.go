package planet

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"
)

// Renamed returns a copy of the planet in which some sites have new names. names maps each old name to its new name.
// It is an error if an old name is unknown, or if a resulting name is invalid or not unique.
func (p *Planet) Renamed(names map[string]string) (*Planet, error) {
	known := p.Names()
	for _, old := range slices.Sorted(maps.Keys(names)) {
		if !slices.Contains(known, old) {
			return nil, fmt.Errorf("the planet has no site %.64q", old)
		}
	}
	out := p.renamed(names)
	taken := make(map[string]bool)
	for _, s := range out.Sites {
		if err := claimName(taken, s.Name); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// renamed is Renamed without the checks.
func (p *Planet) renamed(names map[string]string) *Planet {
	rename := func(name *string) {
		if to, ok := names[*name]; ok {
			*name = to
		}
	}
	out := *p
	out.Sites, out.Changes = slices.Clone(p.Sites), slices.Clone(p.Changes)
	for i := range out.Sites {
		rename(&out.Sites[i].Name)
	}
	for i := range out.Changes {
		rename(&out.Changes[i].From)
		rename(&out.Changes[i].To)
	}
	return &out
}

// Anonymised returns a planet with the same links, but without the note and the places. Its sites are numbered in random
// order. The delays still reveal how far apart the sites are.
func (p *Planet) Anonymised() *Planet {
	names := make(map[string]string)
	out := &Planet{Duration: p.Duration}
	for i, j := range rand.Perm(len(p.Sites)) {
		out.Sites = append(out.Sites, Site{Name: fmt.Sprintf("site%d", i+1), Upload: p.Sites[j].Upload, Download: p.Sites[j].Download})
		names[p.Sites[j].Name] = out.Sites[i].Name
	}
	// The order of the changes, and the order of the two sites in a change, would reveal the old names. So the loop replays
	// the changes moment by moment, and writes the links that each moment touches in the order of the new names.
	p = p.renamed(names)
	table := p.At(-1) // the links before the first change
	rest := p.Changes
	touched := slices.Collect(maps.Keys(table)) // the first moment writes all links, because out has no places to derive them from
	var at time.Duration
	for {
		later := table.advance(rest, at)
		applied := rest[:len(rest)-len(later)]
		for _, c := range applied {
			touched = append(touched, c.Pair)
		}
		for i, pair := range touched {
			touched[i] = pair.sorted()
		}
		slices.SortFunc(touched, comparePairs)
		for _, pair := range slices.Compact(touched) {
			out.Changes = append(out.Changes, bothWays(at, pair, table[pair], table[pair.reversed()])...)
		}
		if len(later) == 0 {
			return out
		}
		rest = later
		at = later[0].At
		touched = nil
	}
}
