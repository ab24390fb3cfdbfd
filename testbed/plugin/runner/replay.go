package runner

import (
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
)

const unpinnedHint = "to take the images that have these names today: --unpinned"

// pinned reports whether the runs are a replay that must have the images of the archive.
func (r *Runner) pinned() bool { return r.Original != nil && !r.Unpinned }

// unpinnable returns the images that a replay cannot take from the archive. That is the planet-agent image, if the replay
// or the original run is on the local back end. That back end uses the running program as its planet-agent. It cannot
// run a cluster's planet-agent image, and a cluster cannot pull the running program.
func (r *Runner) unpinnable(record results.Record) []string {
	original := r.Original.Original(record.Parameters, record.Repetition)
	if r.Agent.Image == manifest.BuiltInAgent || original.Versions.PlanetAgent == manifest.BuiltInAgent {
		return []string{r.Agent.Image}
	}
	return nil
}

// checkImages refuses a run of a replay that had other images than the archive's.
func (r *Runner) checkImages(record results.Record) error {
	if !r.pinned() {
		return nil
	}
	want := r.Original.Original(record.Parameters, record.Repetition).Digests()
	for _, got := range record.Digests(r.unpinnable(record)...) {
		if !slices.Contains(want, got) {
			return cli.Hint(fmt.Errorf("%s is not the image of the archive", got), unpinnedHint)
		}
	}
	return nil
}
