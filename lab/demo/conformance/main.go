// Conformance has kubeinit build a cluster across three sites, one of them behind an OpenVPN router, and runs Kubernetes'
// own conformance tests on the cluster: first those of sig-network, then the others. The tests are unmodified; their
// images are assembled from Debian's files.
//
// It needs root. This is make conformance.
package main

import (
	"context"
	_ "embed"
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

//go:embed inventory.yaml
var inventory []byte

var (
	config = kubeharness.Config{Options: kubelab.Options{
		Hosts: []string{"master01", "node01", "node03"}, Version: "1.37", Services: true, OpenVPN: "gw10", Meshd: "bin/meshd",
		Containerd: kubelab.ContainerdStock,
	}}
	bin         = flag.String("bin", "bin", "directory with kubeinit")
	onlyNetwork = flag.Bool("network", false, "run only the tests of sig-network")
	focus       = flag.String("focus", "", "run only the tests whose names match this regular expression")
	parallel    = flag.Bool("parallel", false, "leave out the tests that must run alone, which take most of the time")
	procs       = flag.Int("procs", 8, "number of tests that run at the same time")
	keep        = flag.Bool("keep", false, "only build the cluster, and keep it until SIGINT or SIGTERM")
)

func main() {
	config.AddFlags()
	harness.Main("conformance", run)
}

func run(ctx context.Context, out io.Writer) error {
	dir, err := filepath.Abs(*bin)
	if err != nil {
		return err
	}
	var network, others report
	leftovers, err := config.Run(ctx, out, func(ctx context.Context, world *kubelab.World) error {
		suite, err := world.PrepareConformance(ctx)
		if err != nil {
			return err
		}
		shell := kubeharness.Shell{World: world, Out: out, Bin: dir, User: kubeharness.Operator}
		if err := world.StartMesh(ctx, "acme"); err != nil {
			return err
		}
		if err := shell.Build(ctx, inventory, true); err != nil {
			return err
		}
		if *keep {
			return shell.Keep(ctx)
		}
		if network, err = runTests(ctx, shell, suite, "sig-network"); err != nil || *onlyNetwork {
			return err
		}
		others, err = runTests(ctx, shell, suite, "!sig-network")
		return err
	})
	if err != nil || *keep {
		return err
	}
	if len(leftovers) > 0 {
		return fmt.Errorf("left over: %q", leftovers)
	}
	return conclude(out, network, others)
}

// notRun matches the test that looks for Alpine Linux in an image, which cannot be built from Debian's files.
const notRun = "ImageVolume should succeed with pod and pull policy of Always"

// runTests runs the conformance tests that also match a label filter of Ginkgo. A failed test is no error.
func runTests(ctx context.Context, shell kubeharness.Shell, suite kubelab.Conformance, labels string) (report, error) {
	const file = "report.json"
	if *parallel {
		labels += " && !Serial"
	}
	c := shell.Command(ctx, suite.Ginkgo, fmt.Sprint("--procs=", *procs), "--label-filter=Conformance && "+labels, "--focus="+*focus, "--skip="+notRun,
		"--json-report="+file, "--output-dir="+shell.Home(), "--no-color", "--silence-skips", "--timeout=3h", suite.Tests, "--", "--provider=skeleton")
	runErr := kubeharness.ShowCommand(shell.Out, shell.User, "ginkgo --label-filter='Conformance && "+labels+"' e2e.test", c)
	text, err := shell.Output(ctx, "", "sh", "-c", `cat "$0" && rm "$0"`, file)
	if err != nil {
		return nil, errors.Join(runErr, err)
	}
	r, err := parseReport([]byte(text))
	if err == nil && len(r.failed()) == 0 {
		err = runErr // as when the cluster was not ready for the first test
	}
	return r, err
}

// conclude prints the failed tests and the last line.
func conclude(out io.Writer, network, others report) error {
	failed := append(network.failed(), others.failed()...)
	for _, name := range failed {
		fmt.Fprintln(out, "failed:", name)
	}
	fmt.Fprintf(out, "conformance: sig-network %d/%d passed, others %d/%d passed, not run %d\n",
		network.count(passed), network.ran(), others.count(passed), others.ran(), len(network)-network.ran()-others.ran())
	if len(failed) > 0 || network.ran()+others.ran() == 0 {
		return errors.New("want tests that ran, and no failure")
	}
	return nil
}
