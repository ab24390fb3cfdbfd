// Secondyear shows what happens to a cluster after its installation, on the second profile of the laboratory. The active
// gateway of a pair loses its power, certificates near their end, backups fall due, a machine with cgroup v2 joins, and
// faults are injected for kubeinit status to name.
//
// It needs root. This is make e2e-second-year.
package main

import (
	"bytes"
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"time"

	"filippo.io/age"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

//go:embed inventory.yaml
var inventory []byte

// lent is the server that is not in the inventory.
const lent = "node02"

var planes = []string{"master01", "master02", "master03"}

var (
	config = kubeharness.Config{Options: kubelab.SecondProfile()}
	bin    = flag.String("bin", "bin", "directory with kubeinit")
	only   = flag.String("only", "", "run only the parts (failover, renewal, backups, vm) and faults whose names match this regular expression")
	keep   = flag.Bool("keep", false, "do not take the cluster down, but keep it until SIGINT or SIGTERM")
)

func main() {
	config.Meshd = "bin/meshd"
	config.AddFlags()
	harness.Main("second-year", run)
}

// suite is one run.
type suite struct {
	kubeharness.Shell
	selected  *regexp.Regexp
	inventory []byte

	failover, renewed, named, fixed score
	leftovers                       []string
}

// score counts successes.
type score struct{ good, all int }

func (s score) String() string { return fmt.Sprintf("%d/%d", s.good, s.all) }

// note counts an attempt, and returns its error.
func (s *score) note(err error) error {
	if s.all++; err == nil {
		s.good++
	}
	return err
}

func run(ctx context.Context, out io.Writer) error {
	dir, dirErr := filepath.Abs(*bin)
	selected, err := regexp.Compile(*only)
	if err := errors.Join(dirErr, err); err != nil {
		return err
	}
	s := &suite{Shell: kubeharness.Shell{Out: out, Bin: dir, User: kubeharness.Operator}, selected: selected}
	leftovers, err := config.Run(ctx, out, s.run)
	result := fmt.Sprintf("second-year: failover %v, renewed %v, faults named %v, fixed %v,", s.failover, s.renewed, s.named, s.fixed)
	return errors.Join(err, harness.Conclude(out, result, append(s.leftovers, leftovers...)))
}

// run continues after a part has failed, because the cluster takes minutes to build.
func (s *suite) run(ctx context.Context, world *kubelab.World) error {
	s.World = world
	before, err := kubeharness.StartMesh(ctx, world)
	if err != nil {
		return err
	}
	if err = s.build(ctx); err == nil {
		err = errors.Join(
			s.part(ctx, "failover", func(ctx context.Context) error { return s.failover.note(s.killGateway(ctx)) }),
			s.part(ctx, "renewal", s.renewal),
			s.part(ctx, "backups", s.backups),
			s.injectFaults(ctx),
			s.part(ctx, "vm", s.joinVM),
		)
	}
	if *keep {
		fmt.Fprintln(s.Out, "errors:", err)
		return errors.Join(err, s.Keep(ctx))
	}
	err = errors.Join(err, s.Own(ctx, lent, "kubeinit node leave --yes"), s.Show(ctx, "kubeinit reset -f cluster.yaml --yes"), s.backupsStay(ctx))
	_, firewallErr := s.on(ctx, "master03", removeFirewall)
	var snapshotErr error
	s.leftovers, snapshotErr = before.Leftovers(ctx, world)
	return errors.Join(err, firewallErr, snapshotErr)
}

// part runs a part if -only selects it.
func (s *suite) part(ctx context.Context, name string, run func(context.Context) error) error {
	if !s.selected.MatchString(name) || ctx.Err() != nil {
		return ctx.Err()
	}
	fmt.Fprintf(s.Out, "\n== %s\n", name)
	began := time.Now()
	if err := run(ctx); err != nil {
		fmt.Fprintf(s.Out, "FAILED: %s: %v\n", name, err)
		return fmt.Errorf("%s: %w", name, err)
	}
	fmt.Fprintf(s.Out, "passed: %s, in %.0f s\n", name, time.Since(began).Seconds())
	return nil
}

// build makes the cluster with a lent node, and starts the workload.
func (s *suite) build(ctx context.Context) error {
	key, err := age.GenerateX25519Identity()
	if err != nil {
		return err
	}
	s.inventory = bytes.Replace(inventory, []byte("RECIPIENT"), []byte(key.Recipient().String()), 1)
	return harness.Steps(ctx,
		func(context.Context) error {
			return s.WriteFile(".config/kubeinit/backup.key", []byte(key.String()+"\n"))
		},
		func(ctx context.Context) error { return s.Build(ctx, s.inventory, false) },
		func(ctx context.Context) error { return s.Lend(ctx, lent, "site20", "kubeinit") },
		s.startWorkload,
		func(ctx context.Context) error { return s.Show(ctx, "kubeinit status -f cluster.yaml") },
	)
}

// on runs a shell script on a host. Every command of the script must succeed.
func (s *suite) on(ctx context.Context, host, script string) (string, error) {
	return s.World.Host(host).Exec(ctx, "sh", "-ec", script)
}

func (s *suite) kubectl(ctx context.Context, args ...string) (string, error) {
	return s.Output(ctx, "", append([]string{"kubectl"}, args...)...)
}

// patience bounds every wait. The longest wait is for the node monitor's grace period of 50 s.
const patience = 3 * time.Minute

// await repeats check until it succeeds. The pauses leave the CPU to the cluster.
func await(ctx context.Context, check func() error) error {
	for began := time.Now(); ; {
		err := check()
		if err == nil || time.Since(began) > patience || sleep.For(ctx, 2*time.Second) != nil {
			return err
		}
	}
}
