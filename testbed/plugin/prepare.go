package plugin

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/runner"
)

// prepare reads and checks an experiment, opens its back end and its results directory, and takes the snapshot of its project.
// It then calls use with a runner and a publisher, which are valid only during that call.
// Both planet run and planet up begin this way.
func prepare(cmd *cobra.Command, open opener, file string, f *runFlags, use func(*runner.Runner, *publisher) error) error {
	e, original, err := load(file, ownHome(cli.StdOf(cmd), f.allowHost))
	if err != nil {
		return err
	}
	replay := original != nil // original is the archive, if file is an archive
	if err := f.apply(cmd.Flags().Changed, e, replay); err != nil {
		return cli.Usage(err)
	}
	defer f.images.set.Close()
	if err := f.images.load(file, e, replay); err != nil {
		return err
	}
	checked, err := e.Check()
	if err != nil {
		return err
	}
	// UsesHost means that a pod has the image $(planet.host), and so reads this machine's files without a snapshot.
	if replay && checked.UsesHost && !f.allowHost {
		return cli.Hint(errors.New("the archive's commands would run programs of this machine, and could read the working directory"),
			"if you trust the archive's author, add --allow-host")
	}

	engine, progress, err := open(cmd)
	if err != nil {
		return err
	}
	for _, warning := range checked.Warnings {
		fmt.Fprintln(progress, "warning:", cli.Plain(warning))
	}
	agent, err := engine.Agent(cmd.Context())
	if err != nil {
		return err
	}
	// Create no object that the clean-up could not find.
	if err := engine.CheckAccess(cmd.Context(), checked.Resources); err != nil {
		return err
	}

	// The directory accepts further runs only with the same hash, so the hash covers all that decides the results.
	hashOf := func(c manifest.Checked) string {
		if replay {
			c.Hash = fmt.Sprintf("%s, replay of %d, unpinned %t", c.Hash, original.Records[0].Started.UnixNano(), f.unpinned)
		}
		if c.UsesHost {
			c.Hash += ", host files " + hashHostFiles(c.HostWords)
		}
		return c.Hash
	}
	out := cmp.Or(f.out, e.Name+"-results")
	state := results.State{Target: engine.Target(), Hash: hashOf(checked), Resources: checked.Resources}
	if replay {
		out = cmp.Or(f.out, e.Name+"-replay")
	}
	if err := os.MkdirAll(out, 0o755); err != nil {
		return err
	}
	d, err := results.Open(out)
	if err != nil {
		return err
	}
	defer d.Close()
	// A killed command may have left the pods of its last run.
	if deleted, err := runner.Clean(cmd.Context(), engine, d); err != nil {
		return err
	} else if len(deleted) > 0 {
		fmt.Fprintf(progress, "deleted %d objects of an interrupted run\n", len(deleted))
	}
	if err := d.Begin(e, state, d.State.Hash != state.Hash && extends(e, d, hashOf)); err != nil {
		return err
	}

	r := runner.Runner{Backend: engine, Agent: agent, Streams: f.streams, Experiment: e, Directory: d, Original: original,
		Unpinned: f.unpinned, Progress: progress}
	r.Command = f.commandLine(file)
	// The runner calls each of r.Checks for each run. The checks report files of this machine that have changed meanwhile.
	if checked.UsesHost {
		named := watchHostFiles(checked.HostWords)
		others, err := watchWorkingDirectory(d, file, checked.HostWords)
		if err != nil {
			return err
		}
		r.Checks = append(r.Checks, func(run *results.Record) { noteChanges(run, append(named(), others()...)) })
	}
	p := &publisher{experiment: e, directory: d, checked: checked, approved: f.publish, shell: cli.StdOf(cmd), replay: replay}
	if checked.UsesProject {
		taken, err := newSnapshot(file, e, d, replay, cli.StdOf(cmd))
		if err != nil {
			return err
		}
		defer taken.close()
		p.snapshot = taken
		taken.trusted = taken.trusted || f.allowHost
		if err := taken.take(cmd.Context(), checked, &f.images.set); err != nil {
			return err
		}
		for _, warning := range taken.warnings {
			fmt.Fprintln(progress, "warning:", cli.Plain(warning))
		}
		r.Checks = append(r.Checks, taken.checkOutside)
		r.ProjectDigest = taken.digest
	}
	for _, doubt := range d.Doubts { // the cautions that concern all runs
		fmt.Fprintln(progress, "warning:", cli.Plain(doubt))
	}
	return use(&r, p)
}

// extends reports whether an experiment is that of a directory's runs, with further values of its parameters.
func extends(e *manifest.Experiment, d *results.Directory, hashOf func(manifest.Checked) string) bool {
	earlier := *e
	earlier.Parameters = slices.Clone(e.Parameters)
	if len(d.Records) == 0 || earlier.Set(d.Parameters(e)...) != nil {
		return false
	}
	for i, p := range earlier.Parameters {
		if slices.ContainsFunc(p.Values, func(value string) bool { return !slices.Contains(e.Parameters[i].Values, value) }) {
			return false
		}
	}
	checked, err := earlier.Check()
	return err == nil && hashOf(checked) == d.State.Hash
}
