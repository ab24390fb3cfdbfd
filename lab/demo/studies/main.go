// Studies runs the experiments of examples/studies, and compares each with a prediction from its planet.
// It then sabotages runs, each in another way, and checks that their verdicts say so and that clean runs are valid.
//
// This is make e2e-studies. It runs with -local, and then as the operator of the cluster of demo-testbed. It needs an idle machine.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
)

var (
	examples = flag.String("examples", "examples/studies", "directory with the studies")
	root     = flag.String("root", "bin/lab/root", "what root.sh has made; the operator's machine has no etcd")
	only     = flag.String("only", "", "run only the studies and sabotages whose names match this regular expression, and clean for the clean runs")
	local    = flag.Bool("local", false, "use the local back end")
	program  = flag.String("planet", "bin/kubectl-planet", "the program under test")
	saved    = flag.String("results", "bin/lab/studies.json", "the results of the local back end, with which those of the cluster are compared")
	keep     = flag.String("keep", "", "a new directory for the results; by default they are deleted")
)

const tenant = "studies"

func main() { harness.Main("studies", run) }

// lab runs commands in a directory that has the studies and the tenant's kubeconfig.
type lab struct {
	out     io.Writer
	dir     string
	results map[string]float64 // that both back ends must agree on
}

// score counts the checks of one kind.
type score struct{ passed, total int }

func (s score) String() string { return fmt.Sprint(s.passed, "/", s.total) }

func run(ctx context.Context, out io.Writer) (err error) {
	if !*local && os.Getenv("PLANETMESH_LAB") == "" { // kubectl would use this user's own cluster
		return errors.New("the studies need the laboratory: run make e2e-studies")
	}
	selected, err := regexp.Compile(*only)
	if err != nil {
		return err
	}
	l := lab{out, *keep, map[string]float64{}}
	if l.dir == "" {
		if l.dir, err = os.MkdirTemp("", "studies"); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(l.dir)) }()
	} else if err := os.Mkdir(l.dir, 0o755); err != nil {
		return err
	}
	if err := os.CopyFS(l.dir, os.DirFS(*examples)); err != nil {
		return err
	}
	if err := os.CopyFS(filepath.Join(l.dir, "root"), os.DirFS(*root)); err != nil {
		return err
	}
	inventory := " -f " + filepath.Join(os.Getenv("HOME"), "cluster.yaml")
	if err := os.Chmod(filepath.Join(l.dir, "root/tmp"), os.ModeSticky|0o777); err != nil {
		return err
	}
	if _, err := l.onCluster(ctx, "kubeinit tenant add "+tenant+inventory+" --cpu 32 --memory 8Gi --pods 40"); err != nil {
		return err
	}
	var failures []error
	var predictions, sabotaged score
	check := func(s *score, name string, try func(context.Context, string) error) {
		if !selected.MatchString(name) {
			return
		}
		fmt.Fprintf(out, "\n== %s\n", name)
		if s.total++; ctx.Err() != nil {
			failures = append(failures, context.Cause(ctx))
		} else if err := try(ctx, name); err != nil {
			failures = append(failures, fmt.Errorf("%s: %w", name, err))
			fmt.Fprintln(out, "FAILED:", err)
		} else {
			s.passed++
		}
	}
	check(&predictions, "etcd", l.etcd)
	check(&predictions, "transfer", l.transfer)
	check(&predictions, "gossip", l.gossip)
	if *local { // a cluster runs the same events in the study "project"
		check(&predictions, "election", l.election)
	}
	check(new(score), "access", l.access)
	check(new(score), "project", l.project)
	check(new(score), "sweep", l.sweep)
	for _, s := range sabotages() {
		check(&sabotaged, s.name, func(ctx context.Context, _ string) error { return l.sabotage(ctx, s) })
	}
	var flagged score
	check(new(score), "clean", func(ctx context.Context, name string) (err error) {
		flagged, err = l.clean(ctx, name)
		return err
	})
	failures = append(failures, l.exchangeResults(*saved))
	left, err := l.onCluster(ctx, "kubectl -n tenant-"+tenant+" get planets,pods,jobs,statefulsets,services,configmaps -l planetmesh.io/experiment -o name")
	_, removeErr := l.onCluster(context.WithoutCancel(ctx), "kubeinit tenant remove "+tenant+inventory+" --yes")
	line := fmt.Sprintf("studies: predictions %v, sabotaged runs flagged %v, clean runs flagged %v,", predictions, sabotaged, flagged)
	return errors.Join(append(failures, err, removeErr, harness.Conclude(out, line, strings.Fields(left)))...)
}

// onCluster runs a script as the operator, unless the back end is local.
func (l lab) onCluster(ctx context.Context, script string) (string, error) {
	if *local {
		return "", nil
	}
	return l.shell(ctx, script)
}

// shell runs a script as the operator.
func (l lab) shell(ctx context.Context, script string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "sh", "-ec", script)
	cmd.Dir, cmd.Stderr = l.dir, &stderr
	text, err := cmd.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", script, err, &stderr)
	}
	return string(text), err
}

// experiment runs NAME.yaml as the tenant, and returns all its runs, also the rejected runs, and the exit code.
func (l lab) experiment(ctx context.Context, name string, progress io.Writer, flags ...string) (runs []results.Record, code int, _ error) {
	return l.runFile(ctx, name+".yaml", name+"-results", progress, flags...)
}

// runFile is experiment for any file or archive. The file planet.pid has the ID of the process, for sabotages.
func (l lab) runFile(ctx context.Context, file, out string, progress io.Writer, flags ...string) (runs []results.Record, code int, _ error) {
	path, err := filepath.Abs(*program)
	if err != nil {
		return nil, 0, err
	}
	if *local {
		flags = append(flags, "--backend", "local")
	} else {
		flags = append(flags, "--backend", "cluster")
	}
	args := []string{"-c", `echo $$ >planet.pid; exec "$0" "$@"`, path, "run", file, "--out", out}
	cmd := exec.CommandContext(ctx, "sh", append(args, flags...)...)
	cmd.Dir, cmd.Env = l.dir, append(os.Environ(), "KUBECONFIG="+filepath.Join(l.dir, tenant+".kubeconfig"))
	cmd.Stdout, cmd.Cancel = io.MultiWriter(l.out, progress), func() error { return cmd.Process.Signal(os.Interrupt) }
	cmd.Stderr = cmd.Stdout
	if err := cmd.Run(); err != nil && cmd.ProcessState.ExitCode() != 3 {
		return nil, 0, err
	}
	files, _ := filepath.Glob(filepath.Join(l.dir, out, "r*", "*", "run.json"))
	runs = make([]results.Record, len(files))
	for i, file := range files {
		text, err := os.ReadFile(file)
		if err := errors.Join(err, json.Unmarshal(text, &runs[i])); err != nil {
			return nil, 0, err
		}
	}
	return runs, cmd.ProcessState.ExitCode(), nil
}
