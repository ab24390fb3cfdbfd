package results

import (
	"cmp"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// Parameters returns the values for which State.Hash was computed. A directory whose state lacks them has them in its
// index, or at least in its runs.
func (d *Directory) Parameters(e *manifest.Experiment) (all []manifest.Parameter) {
	if d.State.Parameters != nil {
		return d.State.Parameters
	}
	if in := new(index); d.readJSON(indexFile, in) == nil {
		return in.Parameters
	}
	runs := d.All()
	sortRecords(runs)
	for _, p := range e.Parameters {
		p.Values = nil
		for _, r := range runs {
			if value := r.Parameters[p.Name]; !slices.Contains(p.Values, value) {
				p.Values = append(p.Values, value)
			}
		}
		all = append(all, p)
	}
	return all
}

// renumber gives each run the number that its combination has in the experiment, after a parameter has gained a value.
// The runs first move aside, because another run may have their new name. The next call completes an interrupted call.
func (d *Directory) renumber(e *manifest.Experiment) error {
	const aside = ".moving"
	combinations := e.Combinations()
	moved := map[string]Record{}
	for _, list := range []string{runsDir, rejectedDir} {
		names, _ := fs.Glob(d.root.FS(), list+"/*/"+recordFile) // the pattern is valid
		for _, name := range names {
			var r Record
			if err := d.readJSON(name, &r); err != nil {
				return err
			}
			dir := path.Dir(name)
			number := 1 + slices.IndexFunc(combinations, func(v manifest.Values) bool { return maps.Equal(v, r.Parameters) })
			isAside := strings.HasSuffix(dir, aside)
			if number == 0 || number == r.Combination && !isAside {
				continue
			}
			if !isAside {
				if err := d.root.Rename(dir, dir+aside); err != nil {
					return err
				}
				dir += aside
			}
			r.Combination = number
			moved[dir] = r
		}
	}
	if len(moved) == 0 {
		return nil
	}
	for dir, r := range moved {
		for i := range r.Warnings {
			r.Warnings[i].Run = r.Name()
		}
		if err := cmp.Or(d.writeJSON(path.Join(dir, recordFile), r), d.root.Rename(dir, r.Dir())); err != nil {
			return err
		}
	}
	d.Records, d.Rejected = nil, nil
	return d.load()
}
