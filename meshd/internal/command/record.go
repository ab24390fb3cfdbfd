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

// recordSaved is how often a recording is written while it runs.
const recordSaved = time.Minute

type recording struct {
	paths
	planet.Recording
	file, from       string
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
	if errors.Is(err, cmd.Context().Err()) {
		return nil
	}
	return err
}

func (r *recording) obtain(cmd *cobra.Command) (*planet.Planet, error) {
	if r.from != "" {
		return readPlanet(cmd, r.from)
	}
	// Gateways report once per survey. An interrupt waits for the first report, or nothing could be written.
	ctx, stop := context.WithCancel(context.WithoutCancel(cmd.Context()))
	defer stop()
	var reported atomic.Bool
	defer context.AfterFunc(cmd.Context(), func() {
		if reported.Load() {
			stop()
			return
		}
		fmt.Fprintf(cmd.ErrOrStderr(), "finishing the first %v; interrupt again to discard them\n", min(r.For, planet.Window))
	})()
	var told map[string]string
	saved := -recordSaved // save at once, so that an unwritable file does not fail after a day
	r.Progress = func(done time.Duration, absent map[string]string, soFar func() *planet.Planet) error {
		for _, gateway := range slices.Sorted(maps.Keys(absent)) {
			if told[gateway] != absent[gateway] {
				fmt.Fprintf(cmd.ErrOrStderr(), "%8v  %s does not measure: %s\n", done, gateway, absent[gateway])
			}
		}
		if reported.Store(done > 0); done > 0 && cmd.Context().Err() != nil {
			return cmd.Context().Err()
		}
		if told = absent; done-saved < recordSaved || done >= r.For || r.file == stdio {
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
	r.force = r.force || err == nil // the file is now this recording's
	return err
}
