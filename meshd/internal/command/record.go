package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/emulation/dataset"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/planet"
)

// recordSaveInterval is how often a recording is written while it runs.
const recordSaveInterval = time.Minute

// recording holds the flags of meshd record. The command writes a planet file, which describes the links between sites over time.
type recording struct {
	paths
	planet.Recording
	file, from       string // the output file, and the input file of --from
	rename           map[string]string
	anonymise, force bool
}

func newRecord() *cobra.Command {
	var r recording
	cmd := &cobra.Command{
		Use:   "record FILE",
		Short: "Record latency, loss and outages between all sites",
		Long: `Record makes every gateway probe every other site, and writes the changes to a file for meshd impair
replay. The file is saved every minute and at Ctrl-C. With "-" it is printed at the end instead.`,
		Example: `  meshd record --for 24h planet.json
  meshd record --from planet.json --anonymise public.json`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			r.file = args[0]
			return r.run(cmd)
		},
	}
	f := cmd.Flags()
	f.DurationVar(&r.For, "for", time.Minute, "duration of the recording")
	f.DurationVar(&r.Gap, "every", time.Second, "probe interval for each pair of gateways, 10ms to 10s")
	f.BoolVar(&r.Bandwidth, "bandwidth", false, "also estimate the bandwidth, once, with 150 kB for each pair and direction")
	f.StringToStringVar(&r.rename, "rename", nil, "`OLD=NEW`,…: rename sites in the file")
	f.BoolVar(&r.anonymise, "anonymise", false, "number the sites at random, and leave out the date")
	f.StringVar(&r.from, "from", "", "do not measure: copy this `FILE`, renamed or anonymised")
	f.BoolVar(&r.force, "force", false, "overwrite an existing file")
	cmd.MarkFlagsMutuallyExclusive("rename", "anonymise")
	for _, name := range []string{"for", "every", "bandwidth"} {
		cmd.MarkFlagsMutuallyExclusive("from", name)
	}
	r.addRun(cmd)
	return cmd
}

// run records and saves a planet. After an error or an interrupt, it saves what was measured. An interrupt is then no error.
func (r *recording) run(cmd *cobra.Command) error {
	if err := dataset.MayWrite(r.file, r.force); err != nil {
		return err
	}
	p, err := r.obtain(cmd)
	if p == nil {
		return err
	}
	if err := r.save(cmd, p); err != nil {
		return err
	}
	if r.file != stdio {
		fmt.Fprintf(cmd.OutOrStdout(), "%s: %d sites over %v, %d links and changes\n", r.file, len(p.Sites), p.Duration, len(p.Changes))
	}
	if errors.Is(err, cmd.Context().Err()) { // no error, or the interrupt
		return nil
	}
	return err
}

// obtain reads the planet of --from, or measures a planet. With an error, it may also return a partial planet.
func (r *recording) obtain(cmd *cobra.Command) (*planet.Planet, error) {
	if r.from != "" {
		return readPlanet(cmd, r.from)
	}
	// A recording is a series of surveys, each of which lasts up to planet.Window. The gateways report once per survey.
	// An interrupt takes effect only after the first report, because there would be nothing to write before that.
	// ctx is therefore detached from the command's context, and stop cancels it.
	ctx, stop := context.WithCancel(context.WithoutCancel(cmd.Context()))
	defer stop()
	var reported atomic.Bool
	unregister := context.AfterFunc(cmd.Context(), func() {
		if reported.Load() {
			stop()
			return
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "finishing the first %v; interrupt again to discard them\n", min(r.For, planet.Window))
	})
	defer unregister()
	var lastAbsent map[string]string // the gateways that did not measure in the previous survey, with the reasons
	saved := -recordSaveInterval     // the first report is saved at once, so that an unwritable file does not fail after a day
	// Progress names the gateways that have stopped measuring, ends an interrupted recording, and saves at intervals.
	// done is the time recorded so far.
	r.Progress = func(done time.Duration, absent map[string]string, soFar func() *planet.Planet) error {
		for _, gateway := range slices.Sorted(maps.Keys(absent)) {
			if lastAbsent[gateway] != absent[gateway] {
				fmt.Fprintf(cmd.ErrOrStderr(), "%8v  %s does not measure: %s\n", done, gateway, absent[gateway])
			}
		}
		reported.Store(done > 0)
		if done > 0 && cmd.Context().Err() != nil {
			return cmd.Context().Err()
		}
		lastAbsent = absent
		isDue := done-saved >= recordSaveInterval
		savedByRun := done >= r.For || r.file == stdio // run writes the final state, and standard output is written only once
		if !isDue || savedByRun {
			return nil
		}
		p := soFar()
		if p == nil {
			return nil
		}
		saved = done
		fmt.Fprintf(cmd.ErrOrStderr(), "%8v  of %v\n", done, r.For)
		return r.save(cmd, p)
	}
	measure := func(ctx context.Context, survey planet.Survey) (planet.Findings, error) {
		return ctl.Measure.Do(ctx, r.client(), survey)
	}
	p, err := planet.Record(ctx, measure, r.Recording)
	return p, cmp.Or(cmd.Context().Err(), explain(err, &r.paths))
}

// save applies --rename and --anonymise to a planet, and writes the result.
func (r *recording) save(cmd *cobra.Command, p *planet.Planet) error {
	p, err := renamed(p, r.rename)
	if err != nil {
		return err
	}
	if r.anonymise {
		p = p.Anonymised()
	}
	if r.file == stdio {
		_, err := cmd.OutOrStdout().Write(p.Text())
		return err
	}
	err = dataset.Save(r.file, p, r.force)
	if err == nil {
		r.force = true // later saves may overwrite the file that this recording has created
	}
	return err
}
