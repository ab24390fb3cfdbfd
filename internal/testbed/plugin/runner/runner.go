// Package runner runs an experiment in a cluster: it creates the objects of each missing run, waits for the pods,
// collects their files, and deletes the objects.
package runner

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/rtt"
	"github.com/planetmesh/planetmesh/internal/version"
)

// MaxWarnings is how many warnings are printed at a time. The results have all warnings.
const MaxWarnings = 10

// Runner runs one experiment.
type Runner struct {
	Client     *kubectl.Client
	Image      string // the cluster's planet-agent image
	Experiment *manifest.Experiment
	Directory  *results.Directory // Begin has been called
	Original   *results.Archive   // the archive that is repeated, or nil
	Unpinned   bool               // a replay takes the images by their names
	Progress   io.Writer
}

// cluster is what stays the same for all runs.
type cluster struct {
	versions results.Versions
	nodes    map[string]results.Node
}

// Run makes the runs that the directory lacks. It goes through all combinations before it repeats one, so that a drift
// of the cluster's performance affects all alike. It stops at the first failure.
func (r *Runner) Run(ctx context.Context) error {
	var missing []results.Record
	combinations := r.Experiment.Combinations()
	for repetition := 1; repetition <= r.Experiment.Runs; repetition++ {
		for i, values := range combinations {
			if !r.Directory.Has(i+1, repetition) {
				missing = append(missing, results.Record{Combination: i + 1, Repetition: repetition, Parameters: values})
			}
		}
	}
	total := r.Experiment.Runs * len(combinations)
	if done := total - len(missing); done > 0 {
		r.printf("%s has %d of %d runs", r.Directory.Path, done, total)
	}
	if len(missing) == 0 {
		return nil
	}
	c, err := r.describeCluster(ctx)
	if err != nil {
		return err
	}
	began := time.Now()
	for i, record := range missing {
		title := strings.TrimSpace(fmt.Sprintf("run %d/%d %s", total-len(missing)+i+1, total, record.Parameters))
		if i == 0 {
			r.printf("%s", title)
		} else {
			r.printf("%s (about %s left)", title, (time.Since(began) / time.Duration(i) * time.Duration(len(missing)-i)).Round(time.Second))
		}
		err := r.runOne(ctx, c, record)
		if err != nil {
			err = fmt.Errorf("%s: %w", title, err)
		}
		if ctx.Err() != nil {
			err = cli.Hint(errors.New("interrupted"), "the same command resumes")
			r.printf("deleting the run's objects; press Ctrl-C again to leave them")
		}
		if _, cleanErr := Clean(context.WithoutCancel(ctx), r.Client, r.Directory); err != nil || cleanErr != nil {
			return errors.Join(err, cleanErr)
		}
	}
	return nil
}

// printf prints a line of progress, which may have text from the cluster or from an archive.
func (r *Runner) printf(format string, args ...any) {
	fmt.Fprintln(r.Progress, cli.Plain(fmt.Sprintf(format, args...)))
}

// Clean deletes the objects that a directory's experiment has created, and returns their names.
func Clean(ctx context.Context, c *kubectl.Client, d *results.Directory) ([]string, error) {
	if err := d.CheckTarget(c.Target); err != nil || d.State.ID == "" {
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, 10*time.Minute, errors.New("some are still there after ten minutes"))
	defer cancel()
	deleted, err := c.Delete(ctx, d.State.Resources, manifest.IDLabel, d.State.ID)
	if err != nil {
		err = cli.Hint(fmt.Errorf("delete the objects with the label %s=%s: %w", manifest.IDLabel, d.State.ID, err), "kubectl planet clean "+d.Path)
	}
	return deleted, err
}

func (r *Runner) describeCluster(ctx context.Context) (c cluster, _ error) {
	var v struct{ ClientVersion, ServerVersion struct{ GitVersion string } }
	if err := r.Client.JSON(ctx, &v, "version", "--output=json"); err != nil {
		return c, err
	}
	c.versions = results.Versions{Plugin: version.String(), Kubectl: v.ClientVersion.GitVersion, Kubernetes: v.ServerVersion.GitVersion, PlanetAgent: r.Image}
	var nodes struct {
		Items []struct {
			Metadata kubeobj.Metadata
			Status   struct{ NodeInfo results.Node }
		}
	}
	if err := r.Client.Get(ctx, "/api/v1/nodes", &nodes); err != nil && !errors.Is(err, kubeobj.ErrForbidden) {
		return c, err
	}
	c.nodes = map[string]results.Node{}
	for _, n := range nodes.Items {
		n.Status.NodeInfo.Labels = n.Metadata.Labels
		c.nodes[n.Metadata.Name] = n.Status.NodeInfo
	}
	return c, nil
}

// runOne makes a run, and leaves its objects in the cluster.
func (r *Runner) runOne(ctx context.Context, c cluster, record results.Record) error {
	run, err := r.render(record)
	if err != nil {
		return err
	}
	if err := r.checkOtherPlanets(ctx, run); err != nil {
		return err
	}
	files, err := r.Directory.Start()
	if err != nil {
		return err
	}
	if err := files.Create("manifests.json", bytes.NewReader(run.Lists())); err != nil {
		return err
	}
	w := newWatcher(r, run)
	failure := w.createAndWait(ctx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	record.Started, record.Versions = w.began, c.versions
	record.Metrics = map[string]float64{results.ReadySeconds: w.ready.Round(time.Millisecond).Seconds(), results.Seconds: w.ended.Round(time.Millisecond).Seconds()}
	if err := r.collect(ctx, run, w.pods, files, &record, failure != nil); failure != nil && len(w.pods) > 0 {
		return cli.Hint(failure, "logs and output files are in "+files.Path+"; the same command tries this run again")
	} else if failure != nil || err != nil {
		return errors.Join(failure, err)
	}
	record.Nodes = maps.Clone(c.nodes)
	maps.DeleteFunc(record.Nodes, func(name string, _ results.Node) bool {
		return !slices.ContainsFunc(record.Pods, func(p results.Pod) bool { return p.Node == name })
	})
	if err := r.checkImages(record); err != nil {
		return err
	}
	if err := r.Directory.Finish(&record); err != nil {
		return err
	}
	r.printResult(record)
	return nil
}

// checkOtherPlanets refuses a run whose pods would get the network of a Planet that is not the experiment's: a pod
// belongs to the oldest Planet that selects it.
func (r *Runner) checkOtherPlanets(ctx context.Context, run *manifest.Run) error {
	planets, err := r.Client.Planets(ctx)
	if err != nil {
		return err
	}
	for _, p := range planets {
		for _, w := range run.Workloads {
			if w.SelectedBy(p.Spec.PodSelector) {
				return cli.Hint(fmt.Errorf("the pods of %s would get the network of the existing Planet %s", w.Name, p.Metadata.Name),
					"give that Planet a podSelector for its own pods, or: kubectl delete planet "+p.Metadata.Name)
			}
		}
	}
	return nil
}

func (r *Runner) render(record results.Record) (*manifest.Run, error) {
	run, err := r.Experiment.Render(manifest.Input{ID: r.Directory.State.ID, Image: r.Image, Namespace: r.Client.Namespace, Values: record.Parameters, Repetition: record.Repetition})
	if err != nil || r.Original == nil {
		return run, err
	}
	if !r.Unpinned {
		run.Pin(r.Original.Original(record.Combination, record.Repetition).Image)
	}
	if run.Relax() && len(r.Directory.Records) == 0 {
		r.printf("  node selectors, affinities and spread constraints are only preferences in a replay")
	}
	return run, nil
}

const unpinnedHint = "to take the images that have these names today: --unpinned"

func (r *Runner) pinned() bool { return r.Original != nil && !r.Unpinned }

// checkImages refuses a run of a replay that had other images than the archive's.
func (r *Runner) checkImages(record results.Record) error {
	if !r.pinned() {
		return nil
	}
	want := r.Original.Original(record.Combination, record.Repetition).Digests()
	for _, got := range record.Digests() {
		if !slices.Contains(want, got) {
			return cli.Hint(fmt.Errorf("%s is not the image of the archive", got), unpinnedHint)
		}
	}
	return nil
}

func (r *Runner) printResult(record results.Record) {
	var parts []string
	for _, name := range slices.Sorted(maps.Keys(record.Metrics)) {
		parts = append(parts, fmt.Sprintf("%s %.5g", name, record.Metrics[name]))
	}
	if within, total := rtt.Count(record.Network); total > 0 {
		parts = append(parts, fmt.Sprintf("pairs within tolerance %d/%d", within, total))
	}
	r.printf("  %s", strings.Join(parts, ", "))
	for _, w := range record.Warnings[:min(len(record.Warnings), MaxWarnings)] {
		r.printf("  warning: %s", w.Message)
	}
}
