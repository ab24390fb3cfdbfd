//go:build linux

// Experiment is make demo-experiment: an ordinary user runs an example on this machine, and replays its archive.
// The user then does the same with a project of their own, and another user replays that archive.
// With -live, it is make e2e-live: the user debugs an experiment while it runs.
// With -pods, it measures how the cost of the local back end grows, for make bench-testbed.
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
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
)

var (
	program = flag.String("planet", "bin/kubectl-planet", "the `PROGRAM` to install as planet")
	debugs  = flag.Bool("live", false, "use planet up, and the commands that reach a pod")
	sizes   = flag.String("pods", "", "measure runs with these `NUMBERS` of quiet pods, separated by spaces")
)

const (
	nobody    = 65534
	tolerance = 5 // percent
)

func main() { harness.Main("demo-experiment", run) }

// user has a home directory with planet and the examples, and neither kubectl nor a kubeconfig.
type user struct {
	program string
	home    string
	dir     string // the working directory
	id      int    // of the user and the group, if root runs the demo
	out     io.Writer
}

// summary is a part of the output of planet run --json.
type summary struct {
	Report, Archive                 string
	Runs, InvalidRuns, RejectedRuns int
	Results                         []struct {
		Metric string
		Mean   float64
	}
	Replay struct{ DeviationPercent float64 }
}

func run(ctx context.Context, out io.Writer) error {
	home, err := os.MkdirTemp("", "demo-experiment")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(home) }()
	u := user{program: home + "/planet", home: home, dir: home, id: nobody, out: out}
	if err := u.install(); err != nil {
		return err
	}
	if *sizes != "" {
		return u.measure(ctx, strings.Fields(*sizes))
	}
	// A process that outlives planet becomes our child.
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return err
	}
	if *debugs {
		return u.debug(ctx)
	}
	first, err := u.run(ctx, "experiments/blocks.yaml", "--runs", "3", "--set", "nodes=4")
	if err != nil {
		return err
	}
	info, err := os.Stat(filepath.Join(home, first.Report))
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "%s has %d bytes\n", first.Report, info.Size())
	second, err := u.run(ctx, first.Archive)
	if err != nil {
		return err
	}
	if second.Replay.DeviationPercent > tolerance {
		return fmt.Errorf("the means of the replay differ by %.1f %%, more than %d %%", second.Replay.DeviationPercent, tolerance)
	}
	if err := u.project(ctx); err != nil {
		return err
	}
	runs := first.Runs + second.Runs
	valid := runs - first.InvalidRuns - second.InvalidRuns
	fmt.Fprintf(out, "\n%d invalid attempts were rejected and repeated\n", first.RejectedRuns+second.RejectedRuns)
	result := fmt.Sprintf("demo-experiment: runs valid %d/%d, replay within %.1f %%,", valid, runs, second.Replay.DeviationPercent)
	return errors.Join(harness.Conclude(out, result, u.leftovers()), harness.Expect(fmt.Sprint(valid, " valid runs"), "6 valid runs"))
}

func (u user) install() error {
	binary, err := os.ReadFile(*program)
	if err != nil {
		return err
	}
	err = errors.Join(
		os.WriteFile(u.program, binary, 0o755),
		u.mkdir(u.home+"/tmp"),
		os.CopyFS(u.home+"/experiments", os.DirFS("examples/experiments")),
		os.CopyFS(u.home+"/planets", os.DirFS("examples/planets")),
	)
	if os.Geteuid() == 0 {
		err = errors.Join(err, os.Chown(u.home, u.id, u.id))
	}
	return err
}

func (u user) mkdir(dir string) error {
	if err := os.Mkdir(dir, 0o755); err != nil || os.Geteuid() != 0 {
		return err
	}
	return os.Chown(dir, u.id, u.id)
}

func (u user) command(ctx context.Context, args ...string) *exec.Cmd {
	fmt.Fprintln(u.out, "\n$ planet", strings.Join(args, " "))
	cmd := exec.CommandContext(ctx, u.program, args...)
	cmd.Dir = u.dir
	cmd.Env = []string{"HOME=" + u.home, "TMPDIR=" + u.home + "/tmp", "PATH=/usr/bin:/bin", "XDG_RUNTIME_DIR=" + os.Getenv("XDG_RUNTIME_DIR")}
	cmd.Stderr = u.out
	if os.Geteuid() == 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(u.id), Gid: uint32(u.id)}}
	}
	return cmd
}

func (u user) run(ctx context.Context, args ...string) (s summary, _ error) {
	text, err := u.command(ctx, slices.Concat([]string{"run"}, args, []string{"--backend", "local", "--json"})...).Output()
	if err == nil {
		err = json.Unmarshal(text, &s)
	}
	return s, err
}

// leftovers lists processes and temporary files. The mounts and the links were in the namespaces of those processes.
func (u user) leftovers() []string {
	found, _ := filepath.Glob(u.home + "/tmp/*") // the pattern is valid
	if _, err := unix.Wait4(-1, nil, unix.WNOHANG, nil); !errors.Is(err, unix.ECHILD) {
		found = append(found, "a process")
	}
	return found
}
