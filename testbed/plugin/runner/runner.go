// Package runner runs an experiment on a back end: it creates the objects of each missing run, applies the events of the
// timeline, records the pods, judges the run, and deletes the objects.
//
// A Runner goes through the runs. For each run, a watcher has one loop that follows the pods and the Planet, and drives
// the timeline. Each pod is a member, whose stream sends orders to the pod's sidecar and receives the pod's logs,
// samples and journal. When the loop has ended, watcher.collect saves the remaining files and completes the run's record.
//
// A finding is an observation that the run misses a criterion. A note is an observation that leaves the run valid.
// Up is the mode that only starts the pods and measures nothing. The user fires the events by hand.
package runner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/live"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// MaxWarnings is how many warnings are printed at a time. The results have all warnings.
const MaxWarnings = 10

// Runner runs one experiment.
type Runner struct {
	Backend    backend.Backend
	Agent      kubectl.Info // describes the planet-agent that the pods get
	Streams    int          // how many pods are recorded while they run; the others are recorded at the end
	Experiment *manifest.Experiment
	Directory  *results.Directory // Begin has been called
	Original   *results.Archive   // the archive that is repeated, or nil
	Unpinned   bool               // a replay takes the images by their names
	Progress   io.Writer
	Live       *live.Server // lets the user's other commands reach the run; nil on a cluster
	Command    string       // the command line, for the records
	// After a run, each of Checks notes in the run's record which files of this machine have changed.
	Checks []func(*results.Record)
	// ProjectDigest returns the digest of manifest.ProjectImage, and is nil without that image. It takes long, so it is called after a run.
	ProjectDigest func() (string, error)

	relaxed bool // the user has been told that a replay relaxes the scheduling constraints
}

// Run makes the runs that the directory lacks. It abandons a combination that exceeds the quota, has a failed run, or
// has an invalid run after all retries, and goes on with the other combinations. causes has an error for each abandoned
// combination. err is an error that has ended all runs.
func (r *Runner) Run(ctx context.Context) (causes []error, err error) {
	missing, total := r.missingRuns()
	if done := total - len(missing); done > 0 {
		r.printf("%s has %d of %d runs", r.Directory.Path, done, total)
	}
	if len(missing) == 0 {
		return nil, nil
	}
	c, err := r.Backend.Describe(ctx)
	if err != nil {
		return nil, err
	}
	c.Versions.Plugin = version.String()
	c.Versions.PlanetAgent = r.Agent.Image
	// The back end checks each combination once, before the first run, so that the user learns of all refusals at once.
	// abandoned has an entry for each checked combination, which is false while its runs go on.
	abandoned := map[int]bool{}
	for _, record := range missing {
		if _, checked := abandoned[record.Combination]; !checked {
			run, err := r.render(record)
			if err == nil {
				err = r.Backend.Check(ctx, run)
			}
			abandoned[record.Combination] = err != nil
			if err != nil {
				causes = append(causes, fmt.Errorf("%s: %w", strings.TrimSpace("run "+record.Parameters.String()), err))
			}
		}
	}
	if len(causes) == len(abandoned) { // all combinations are refused, and the caller prints the causes at once
		return causes, nil
	}
	for _, cause := range causes {
		r.printf("refused: %v", cause)
	}
	began := time.Now()
	for i, record := range missing {
		if abandoned[record.Combination] {
			continue
		}
		title := strings.TrimSpace(fmt.Sprintf("run %d/%d %s", total-len(missing)+i+1, total, record.Parameters))
		if i == 0 {
			r.printf("%s", title)
		} else {
			left := time.Since(began) / time.Duration(i) * time.Duration(len(missing)-i)
			r.printf("%s (about %s left)", title, left.Round(time.Second))
		}
		err := r.runAndClean(ctx, c, record)
		for retry := 1; retry <= r.Experiment.Retries && errors.Is(err, errInvalid); retry++ {
			r.printf("%s, retry %d/%d", title, retry, r.Experiment.Retries)
			err = r.runAndClean(ctx, c, record)
		}
		if concernsOnlyRun(err) {
			causes = append(causes, fmt.Errorf("%s: %w", title, err))
			abandoned[record.Combination] = true
		} else if err != nil {
			return causes, fmt.Errorf("%s: %w", title, err)
		}
	}
	return causes, nil
}

// missingRuns returns the runs that the directory lacks, and the number of all runs. The order goes through all
// combinations before it repeats a combination, so that a drift of the cluster's performance affects all combinations alike.
func (r *Runner) missingRuns() (missing []results.Record, total int) {
	combinations := r.Experiment.Combinations()
	for repetition := 1; repetition <= r.Experiment.Runs; repetition++ {
		for i, values := range combinations {
			if r.Original != nil && r.Original.Original(values, repetition).Combination == 0 {
				continue // the archive has no run of this combination to compare with
			}
			total++
			if !r.Directory.Has(i+1, repetition) {
				missing = append(missing, results.Record{Combination: i + 1, Repetition: repetition, Parameters: values})
			}
		}
	}
	return missing, total
}

var errInvalid = errors.New("the run is invalid")

// concernsOnlyRun reports whether an error says that a run was invalid or has failed. Other runs can follow such an error.
func concernsOnlyRun(err error) bool {
	return errors.Is(err, errInvalid) || errors.As(err, new(failure))
}

// runAndClean makes a run, and then deletes the run's objects, even if ctx has ended.
func (r *Runner) runAndClean(ctx context.Context, c backend.Description, record results.Record) error {
	err := r.runOne(ctx, c, record)
	if ctx.Err() != nil {
		err = cli.Hint(errors.New("interrupted"), "the same command resumes")
		r.printf("deleting the run's objects; press Ctrl-C again to leave them")
	}
	_, cleanErr := Clean(context.WithoutCancel(ctx), r.Backend, r.Directory)
	// A failed clean-up must end all runs. The caller would go on if the result still matched an invalid or failed run.
	if cleanErr != nil && concernsOnlyRun(err) {
		return cleanErr
	}
	return errors.Join(err, cleanErr)
}

// CheckAgent refuses a cluster whose planet-agent lacks a part of this program's protocol, unless all runs are done.
func (r *Runner) CheckAgent() error {
	upToDate := r.Agent.Protocol == sidecar.Protocol && r.Agent.Revision >= sidecar.Revision
	if missing, _ := r.missingRuns(); upToDate || len(missing) == 0 {
		return nil
	}
	return cli.Hint(errors.New("the cluster's test bed is of another release than this program, and cannot run its experiments"),
		"upgrade it as an administrator: "+kubectl.PluginName()+" install --image IMAGE, or kubeinit apply")
}

// printf prints a line of progress, which may have text from the cluster or from an archive.
func (r *Runner) printf(format string, args ...any) {
	fmt.Fprintln(r.Progress, cli.Plain(fmt.Sprintf(format, args...)))
}

// Clean deletes the objects that a directory's experiment has created, and returns their names.
func Clean(ctx context.Context, b backend.Backend, d *results.Directory) ([]string, error) {
	if err := d.CheckTarget(b.Target()); err != nil || d.State.ID == "" {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, 10*time.Minute, errors.New("some are still there after ten minutes"))
	defer cancel()
	deleted, err := b.Clean(ctx, d.State.ID, d.State.Resources)
	if err != nil {
		err = cli.Hint(fmt.Errorf("delete the objects with the label %s=%s: %w", manifest.IDLabel, d.State.ID, err), kubectl.PluginName()+" clean "+d.Path)
	}
	return deleted, err
}

// runOne makes a run, and adds it to the directory. It leaves the run's objects for the caller to delete.
// The error matches failure if the run did not reach its end, and errInvalid if the run was rejected as invalid.
func (r *Runner) runOne(ctx context.Context, c backend.Description, record results.Record) error {
	run, err := r.render(record)
	if err != nil {
		return err
	}
	objects, err := r.Backend.Prepare(ctx, r.Directory.State.ID, run)
	if err != nil {
		return err
	}
	needsStreams := len(run.Plan.Events)+len(run.Plan.Barriers) > 0
	if needsStreams && r.Experiment.Sidecar && run.Pods() > r.Streams {
		return cli.Hint(fmt.Errorf("events and barriers need a stream to each of the %d pods", run.Pods()), "raise --streams")
	}
	files, err := r.Directory.Start()
	if err != nil {
		return err
	}
	if err := files.Create("manifests.json", bytes.NewReader(run.Lists())); err != nil {
		return err
	}
	record.Versions, record.Accepted = c.Versions, r.Experiment.Accept
	record.Command = r.Command
	if r.Experiment.Judged {
		record.Seed = run.Plan.Seed
	}
	w := newWatcher(r, objects, run, &record, files, timeline.New(run.Plan, c.NetworkLead))
	defer w.background.Wait()
	streams, cancel := context.WithCancel(ctx)
	defer cancel()
	detach := w.attach(nil) // nil: the user cannot fire events in a measured run
	defer detach()
	failed := w.createAndWait(streams)
	if failed != nil {
		if !errors.As(failed, new(failure)) {
			return failed
		}
		// A failed run is collected and recorded too.
		record.Failure = failed.Error()
		w.ended = time.Since(w.began)
	}
	for _, warning := range objects.Notes() {
		record.Note("%s", warning)
	}
	if r.Original != nil && run.UsesHost() {
		record.Note("the pods ran programs of this machine; whether those equal the programs of the archive's author is unknown")
	}
	for _, check := range r.Checks {
		check(&record)
	}
	record.Started = w.began
	record.Metrics = map[string]float64{
		results.ReadySeconds: w.ready.Round(time.Millisecond).Seconds(),
		results.Seconds:      w.ended.Round(time.Millisecond).Seconds(),
	}
	if err := w.collect(ctx, cancel, failed != nil); err != nil {
		return err
	}
	if err := r.addProjectDigest(record.Pods); err != nil {
		return err
	}
	record.Nodes = nodesOf(record.Pods, c.Nodes)
	if err := r.checkImages(record); err != nil && failed == nil {
		return err
	}
	if err := r.Directory.Finish(&record); err != nil {
		return err
	}
	r.printResult(record)
	where := "logs and output files are in " + filepath.Join(r.Directory.Path, record.Dir())
	if failed != nil {
		return cli.Hint(failed, where+"; the same command tries this run again")
	}
	if record.Attempt > 0 { // Finish has rejected the run
		return cli.Faults(cli.Hint(fmt.Errorf("%w: %s", errInvalid, record.Warnings[0].Message),
			where+"; the same command repeats this run, and spec.accept: ["+strings.ReplaceAll(record.Unmet(), " ", ", ")+"] lets such a run count"))
	}
	return nil
}

// nodesOf returns the entries of all for the nodes on which any of the pods ran.
func nodesOf(pods []results.Pod, all map[string]results.Node) map[string]results.Node {
	nodes := maps.Clone(all)
	maps.DeleteFunc(nodes, func(name string, _ results.Node) bool {
		return !slices.ContainsFunc(pods, func(p results.Pod) bool { return p.Node == name })
	})
	return nodes
}

// addProjectDigest records the project's digest as the image ID of each container with manifest.ProjectImage.
func (r *Runner) addProjectDigest(pods []results.Pod) error {
	if r.ProjectDigest == nil {
		return nil
	}
	digest, err := r.ProjectDigest()
	for _, p := range pods {
		for i, c := range p.Containers {
			if c.Image == manifest.ProjectImage {
				p.Containers[i].ImageID = digest
			}
		}
	}
	return err
}

// render returns the objects of the run that a record stands for, with supervisors if the planet-agent has them.
// In a replay, render also pins the images to those of the archive, and relaxes the scheduling constraints.
func (r *Runner) render(record results.Record) (*manifest.Run, error) {
	run, err := r.Experiment.Render(manifest.Input{
		ID: r.Directory.State.ID, Image: r.Agent.Image, Namespace: r.Backend.Target().Namespace,
		Values: record.Parameters, Repetition: record.Repetition,
	})
	if err == nil && r.Experiment.Sidecar {
		run.Instrument()
		if r.Experiment.UnbuffersOutput {
			run.UnbufferOutput()
		}
	}
	if err != nil || r.Original == nil {
		return run, err
	}
	if !r.Unpinned {
		run.Pin(r.Original.Original(record.Parameters, record.Repetition).Image, r.unpinnable(record)...)
	}
	if run.PreferConstraints() && !r.relaxed {
		r.relaxed = true
		r.printf("  node selectors, affinities and spread constraints are only preferences in a replay")
	}
	return run, nil
}

func (r *Runner) printResult(record results.Record) {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(record.Metrics)) {
		parts = append(parts, fmt.Sprintf("%s %.5g", name, record.Metrics[name]))
	}
	if within, total := rtt.Count(record.Network); total > 0 {
		parts = append(parts, fmt.Sprintf("pairs within tolerance %d/%d", within, total))
	}
	r.printf("  %s: %s", record.Verdict, strings.Join(parts, ", "))
	for _, w := range record.Warnings[:min(len(record.Warnings), MaxWarnings)] {
		r.printf("  warning: %s", w.Text())
	}
}
