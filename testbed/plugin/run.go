package plugin

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend/local"
	"github.com/planetmesh/planetmesh/testbed/plugin/live"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/runner"
)

// runFlags are the flags of planet run, which newRun describes. planet up uses some of them.
type runFlags struct {
	out, backend                string
	runs, streams               int
	set                         []string
	tolerance                   float64
	unpinned, significant, json bool
	allowHost                   bool
	images                      localImages
}

func newRun(c *connection) *cobra.Command {
	var f runFlags
	cmd := &cobra.Command{
		Use:   "run FILE|ARCHIVE",
		Short: "Run an experiment, or repeat one from its archive",
		Long: `Run an experiment: for each combination of its parameters, create the Planet and the workload, apply the events,
record logs, samples and output files, judge the run, and delete the objects. At the end, write report.html, figures, CSV files and an archive.
Since apiVersion v1alpha2, an invalid run does not count, and is repeated. After a failure or a kill, the same command resumes with the first missing run.

Given an archive, repeat its experiment with the same image digests and locations, and compare the results.
An archive runs its author's containers in your namespace, or on this machine.

Without a kubeconfig, the pods run on this machine, in Linux namespaces and without root.`,
		Example: `  kubectl planet run blocks.yaml --runs 1 --set nodes=4,8
  kubectl planet run blocks-results/blocks.tar.gz --tolerance 10`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return run(cmd, c, args[0], f) },
	}
	flags := cmd.Flags()
	flags.StringVarP(&f.out, "out", "o", "", "`DIRECTORY` for the results (default NAME-results, for an archive NAME-replay)")
	flags.StringVar(&f.backend, "backend", "", "`WHERE` the pods run: local or cluster (default: cluster if there is a kubeconfig, otherwise local)")
	flags.IntVar(&f.runs, "runs", 0, "`N` runs for each combination, instead of spec.runs")
	flags.IntVar(&f.streams, "streams", 256, "record at most `N` pods while they run, each with a kubectl process, and the others at the end")
	flags.StringArrayVar(&f.set, "set", nil, "replace the values of a parameter: `NAME=VALUE,...`")
	flags.Float64Var(&f.tolerance, "tolerance", 0, "exit with 3 if a mean differs from the archive's by more than `PERCENT`")
	flags.BoolVar(&f.significant, "significant", false, "exit with 3 only if the confidence interval of a difference is beyond --tolerance (default 0)")
	flags.BoolVar(&f.unpinned, "unpinned", false, "take the images of an archive by their names, not by their digests")
	flags.BoolVar(&f.allowHost, "allow-host", false, "let an archive see your own programs, and with $(planet.host) the working directory")
	f.images.addFlags(cmd)
	flags.BoolVar(&f.json, "json", false, "print the summary as JSON")
	return cmd
}

// load reads an experiment file or an archive. For an experiment file, the returned Archive is nil.
func load(name string) (*manifest.Experiment, *results.Archive, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	r := bufio.NewReader(f)
	if results.IsArchive(r) {
		a, err := results.ReadArchive(name, r)
		if err != nil {
			return nil, nil, err
		}
		return a.Experiment, a, nil
	}
	text, err := plaintext.Read(r, manifest.MaxSize)
	if err != nil {
		return nil, nil, cli.Hint(fmt.Errorf("%s: %w", name, err), "name an experiment file, or an archive NAME.tar.gz")
	}
	e, err := manifest.Parse(name, text, func(path, stored string) ([]byte, error) {
		return plaintext.ReadFile(cmp.Or(results.FileOf(name, stored), path), planet.MaxSize)
	})
	return e, nil, err
}

// apply checks the flags, and changes the experiment as they say. changed reports whether the user has given a flag.
func (f runFlags) apply(changed func(flag string) bool, e *manifest.Experiment, replay bool) error {
	switch {
	case replay && len(f.set) > 0:
		return cli.Hint(errors.New("--set: a replay has the parameters of its archive"), "unpack the archive, and run its experiment.yaml")
	case !replay && (f.unpinned || f.significant || changed("tolerance")):
		return errors.New("--unpinned, --tolerance and --significant are for archives")
	case !(f.tolerance >= 0): // negative, or NaN
		return errors.New("--tolerance: want a percentage, such as 10")
	case changed("runs") && (f.runs < 1 || f.runs > manifest.MaxRuns):
		return fmt.Errorf("--runs: want 1 to %d", manifest.MaxRuns)
	case f.significant && min(e.Runs, cmp.Or(f.runs, e.Runs)) < 2: // a confidence interval needs two runs on each side
		return cli.Hint(errors.New("--significant: want at least two runs in the archive and in the replay"), "--tolerance alone compares single runs")
	}
	e.Runs = cmp.Or(f.runs, e.Runs)
	var parameters []manifest.Parameter
	for _, s := range f.set {
		name, values, ok := strings.Cut(s, "=")
		if !ok || slices.ContainsFunc(parameters, func(p manifest.Parameter) bool { return p.Name == name }) {
			return fmt.Errorf("--set %s: want NAME=VALUE,VALUE, and each name once", s)
		}
		parameters = append(parameters, manifest.Parameter{Name: name, Values: strings.Split(values, ",")})
	}
	if err := e.Set(parameters...); err != nil {
		return fmt.Errorf("--set: %w", err)
	}
	return nil
}

// commandLine returns the command for the report. It leaves out the paths of this machine.
func (f runFlags) commandLine(file string) string {
	words := []string{"planet", "run", filepath.Base(file)}
	if f.runs > 0 {
		words = append(words, "--runs", strconv.Itoa(f.runs))
	}
	for _, s := range f.set {
		words = append(words, "--set", s)
	}
	if f.unpinned {
		words = append(words, "--unpinned")
	}
	return strings.Join(words, " ")
}

// run carries out planet run. With the local back end, it also serves commands such as planet exec during the runs.
func run(cmd *cobra.Command, c *connection, file string, f runFlags) error {
	open, err := c.chooseBackend(cmd, f.backend)
	if err != nil {
		return err
	}
	return prepare(cmd, open, file, &f, func(r *runner.Runner, checked manifest.Checked) error {
		if local.Isolated() { // the back end is local
			// The random ID tells apart several commands that run the same experiment. nil makes the server refuse planet down.
			if r.Live, err = live.Listen(local.Caller(), r.Experiment.Name, results.NewID()[:4], nil); err != nil {
				return err
			}
			defer r.Live.Close()
		}
		return measure(cmd, r, &f, checked.UsesProject)
	})
}

// measure makes the runs that the results directory lacks, and writes the reports, the archive and the summary.
//
// A run that failed or is invalid is rejected: it appears in the reports, but does not count towards the results.
// d.Records has the runs that count, and d.All also has the rejected runs. measure writes the reports even after an error,
// so that the user can see the cause. It writes an archive only if a run counts.
func measure(cmd *cobra.Command, r *runner.Runner, f *runFlags, usesProject bool) error {
	if err := r.CheckAgent(); err != nil {
		return err
	}
	e, d, original := r.Experiment, r.Directory, r.Original // original is the archive of a replay, or nil
	s := summary{Name: e.Name, Directory: d.Path, Report: filepath.Join(d.Path, results.ReportFile), Resumed: len(d.Records)}
	var abandoned []error // why the runner has given up combinations of parameters; the other runs are still reported
	err := f.images.run(cmd.Context(), r, func() (err error) {
		abandoned, err = r.Run(cmd.Context())
		return err
	})
	if len(d.All()) == 0 { // there is nothing to report
		return errors.Join(append(abandoned, err)...)
	}
	if original != nil {
		if other := original.Compare(d.Records).OtherTCP; len(other) > 0 {
			d.Doubts = append(d.Doubts, "TCP has other settings than in the archive: "+strings.Join(other, "; "))
		}
	}
	reports, reportErr := d.WriteReports(e, original)
	if err := errors.Join(err, reportErr); err != nil {
		return errors.Join(append(abandoned, err)...)
	}
	if len(d.Records) > 0 {
		images, err := f.images.store(e, d)
		if err != nil {
			return err
		}
		if usesProject {
			reports = append(reports, results.ProjectInfoFile, manifest.ProjectFile)
		}
		if s.Archive, err = d.WriteArchive(e, append(reports, images...)); err != nil {
			return err
		}
	}
	s.add(d)
	if original != nil {
		s.Replay = original.Compare(d.Records)
		// Without a base image, this machine's programs take the place of an image, so they must equal the author's too.
		s.Replay.SameImages = s.Replay.SameImages && !d.OtherPrograms
	}
	s.warnOfMissingMetrics(r.Progress, e)
	if f.json {
		err = textfmt.PrintJSON(cmd.OutOrStdout(), s)
	} else {
		err = s.print(cmd.OutOrStdout(), d.Records)
	}
	if err != nil || len(abandoned) > 0 {
		return errors.Join(append(abandoned, err)...)
	}
	if s.Replay == nil {
		return nil
	}
	return f.judgeReplay(cmd.Flags().Changed, s.Replay)
}

// judgeReplay returns an error with exit code 3 if the pods of a replay were at other sites than in the archive,
// or if its results differ by more than the flags allow.
func (f runFlags) judgeReplay(changed func(flag string) bool, replay *results.Comparison) error {
	switch {
	case !replay.SamePlacement:
		return cli.Faults(errors.New("the pods had other locations than in the archive; compare the two files pods.csv"))
	case f.significant:
		for _, d := range replay.All() {
			if d.Exceeds(f.tolerance) {
				return cli.Faults(fmt.Errorf("the %s of %s differs from the archive by %.1f %%, which is significantly more than %g %%",
					d.Statistic, strings.TrimSpace(d.Metric+" "+d.Parameters.String()), d.DeviationPercent, f.tolerance))
			}
		}
	case changed("tolerance") && replay.DeviationPercent > f.tolerance:
		return cli.Faults(fmt.Errorf("the replay differs from the archive by %.1f %%, more than %g %%", replay.DeviationPercent, f.tolerance))
	}
	return nil
}
