package plugin

import (
	"bufio"
	"cmp"
	"errors"
	"fmt"
	"io"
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
	out, backend, compare string
	runs, streams         int
	set, publish          []string
	tolerance             float64
	unpinned, json        bool
	allowHost             bool
	images                localImages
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
With --compare, compare the results of FILE with an archive, such as that of an earlier version of the program.
The verdict is equivalent, different or undecided, and only the first exits with 0.

The archive leaves out hidden files, what git ignores, and your login. With a likely secret, none is written until you decide.
An archive runs its author's containers on this machine, unless you name a cluster with --backend, --kubeconfig, --context or -n.

Without a kubeconfig, the pods run on this machine, in Linux namespaces and without root.`,
		Example: `  kubectl planet run blocks.yaml --runs 1 --set nodes=4,8
  kubectl planet run blocks-results/blocks.tar.gz --tolerance 5
  kubectl planet run blocks.yaml --out new --compare blocks-results/blocks.tar.gz`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error { return run(cmd, c, args[0], f) },
	}
	flags := cmd.Flags()
	flags.StringVarP(&f.out, "out", "o", "", "`DIRECTORY` for the results (default NAME-results, for an archive NAME-replay)")
	flags.StringVar(&f.backend, "backend", "",
		"`WHERE` the pods run: local or cluster (default: local for an archive, or without a kubeconfig)")
	flags.IntVar(&f.runs, "runs", 0, "`N` runs for each combination, instead of spec.runs")
	flags.IntVar(&f.streams, "streams", 256, "record at most `N` pods while they run, each with a kubectl process, and the others at the end")
	flags.StringArrayVar(&f.set, "set", nil, "replace the values of a parameter: `NAME=VALUE,...`")
	flags.StringVar(&f.compare, "compare", "", "compare the results with those of an `ARCHIVE`")
	flags.Float64Var(&f.tolerance, "tolerance", 10, "results are equivalent within this `PERCENT` of the archive's")
	flags.Bool("significant", false, "")
	_ = flags.MarkDeprecated("significant", "every comparison is a statistical test") // the flag exists
	flags.StringArrayVar(&f.publish, "publish", nil, "let the archive have this ignored, hidden or suspect `PATH`, variable or Secret")
	flags.BoolVar(&f.unpinned, "unpinned", false, "take the images of an archive by their names, not by their digests")
	flags.BoolVar(&f.allowHost, "allow-host", false, "let an archive see your own programs, and with $(planet.host) the working directory")
	f.images.addFlags(cmd)
	flags.BoolVar(&f.json, "json", false, "print the summary as JSON")
	return cmd
}

// load reads an experiment file or an archive. For an experiment file, the returned Archive is nil.
// home replaces the home directory in an archive.
func load(name string, home renaming) (*manifest.Experiment, *results.Archive, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	r := bufio.NewReader(f)
	if results.IsArchive(r) {
		a, err := results.ReadArchive(name, r, home.apply)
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

// isArchive reports whether a regular file is an archive. It does not read from a pipe, whose content would be gone.
func isArchive(name string) (is bool) {
	if info, err := os.Stat(name); err == nil && info.Mode().IsRegular() {
		_ = readFile(name, func(r io.Reader) error { // load reports an error
			is = results.IsArchive(bufio.NewReader(r))
			return nil
		})
	}
	return is
}

// apply checks the flags, and changes the experiment as they say. changed reports whether the user has given a flag.
func (f runFlags) apply(changed func(flag string) bool, e *manifest.Experiment, replay bool) error {
	switch {
	case replay && len(f.set) > 0:
		return cli.Hint(errors.New("--set: a replay has the parameters of its archive"), "unpack the archive, and run its experiment.yaml")
	case replay && f.compare != "":
		return errors.New("--compare: a replay is compared with its own archive")
	case !replay && (f.unpinned || f.compare == "" && (changed("significant") || changed("tolerance"))):
		return errors.New("--unpinned and --tolerance are for archives")
	case !(f.tolerance >= 0): // negative, or NaN
		return errors.New("--tolerance: want a percentage, such as 10")
	case changed("runs") && (f.runs < 1 || f.runs > manifest.MaxRuns):
		return fmt.Errorf("--runs: want 1 to %d", manifest.MaxRuns)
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
	open, err := c.chooseBackend(cmd, f.backend, isArchive(file))
	if err != nil {
		return err
	}
	var baseline *results.Archive
	if f.compare != "" {
		if _, baseline, err = load(f.compare, ownHome(cli.StdOf(cmd), true)); err != nil || baseline == nil {
			return fmt.Errorf("--compare: %w", cmp.Or(err, errors.New("want an archive, NAME.tar.gz")))
		}
	}
	return prepare(cmd, open, file, &f, func(r *runner.Runner, p *publisher) error {
		if r.Original != nil && !local.Isolated() && !c.namesCluster(f.backend) { // the archive has come through a pipe
			return cli.Usage(errors.New("name the back end of this replay with --backend"))
		}
		if local.Isolated() { // the back end is local
			// The random ID tells apart several commands that run the same experiment. nil makes the server refuse planet down.
			if r.Live, err = live.Listen(local.Caller(), r.Experiment.Name, results.NewID()[:4], nil); err != nil {
				return err
			}
			defer r.Live.Close()
		}
		return measure(cmd, r, &f, p, cmp.Or(r.Original, baseline))
	})
}

// measure makes the runs that the results directory lacks, and writes the reports, the archive and the summary.
//
// A run that failed or is invalid is rejected: it appears in the reports, but does not count towards the results.
// d.Records has the runs that count, and d.All also has the rejected runs. measure writes the reports even after an error,
// so that the user can see the cause. It writes an archive only if a run counts.
// original is the archive with which the runs are compared, or nil.
func measure(cmd *cobra.Command, r *runner.Runner, f *runFlags, p *publisher, original *results.Archive) error {
	if err := r.CheckAgent(); err != nil {
		return err
	}
	e, d := r.Experiment, r.Directory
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
		if other := original.Compare(d.Records, f.tolerance).OtherTCP; len(other) > 0 {
			d.Doubts = append(d.Doubts, "TCP has other settings than in the archive: "+strings.Join(other, "; "))
		}
	}
	reports, reportErr := d.WriteReports(e, original, f.tolerance)
	if err := errors.Join(err, reportErr); err != nil {
		return errors.Join(append(abandoned, err)...)
	}
	if len(d.Records) > 0 {
		images, err := f.images.store(e, d)
		if err != nil {
			return err
		}
		if s.Archive, err = p.write(cmd.Context(), append(reports, images...)); err != nil {
			return cli.Hint(err, "the results are in "+d.Path+", and the same command writes the archive; an earlier archive there is out of date")
		}
		s.Contents = p.contents
	}
	s.add(d)
	if original != nil {
		s.Replay = original.Compare(d.Records, f.tolerance)
		// Without a base image, this machine's programs take the place of an image, so they must equal the author's too.
		s.Replay.SameImages = s.Replay.SameImages && !d.OtherPrograms
		s.otherVersion = r.Original == nil
	}
	s.warnOfMissingMetrics(r.Progress, e)
	if f.json {
		err = textfmt.PrintJSON(cmd.OutOrStdout(), s)
	} else {
		err = s.print(cmd.OutOrStdout(), d.Records)
	}
	hasFailed := len(abandoned) > 0 || s.Replay != nil && s.Replay.Verdict == results.Different
	if hasFailed && p.snapshot != nil && p.snapshot.omissions != "" { // a likely cause, whose first warning has scrolled away
		fmt.Fprintln(r.Progress, "warning:", cli.Plain(p.snapshot.omissions))
	}
	if err != nil || len(abandoned) > 0 {
		return errors.Join(append(abandoned, err)...)
	}
	if s.Replay == nil {
		return nil
	}
	return judgeComparison(s.Replay)
}

// judgeComparison returns an error with exit code 3 unless the results are equivalent, with the pods at the same sites.
func judgeComparison(c *results.Comparison) error {
	switch {
	case !c.SamePlacement:
		return cli.Faults(errors.New("the pods had other locations than in the archive; compare the two files pods.csv"))
	case c.Verdict != results.Equivalent:
		return cli.Faults(errors.New(c.Sentence()))
	}
	return nil
}
