// Vm has kubeinit init and apply install one control plane on Debian 13 in QEMU, with cgroup v2, AppArmor, systemd-resolved and the
// distribution's containerd. It checks the cluster and its NetworkPolicies before and after a reboot, and then resets the host.
//
// It needs root. This is make e2e-vm.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

// defaultVersion is the version of Kubernetes that kubeinit installs by default.
const defaultVersion = "1.37"

var (
	config = kubeharness.Config{Options: kubelab.Options{Hosts: []string{}, VM: true}, Timeout: 2 * time.Hour}
	bin    = flag.String("bin", "bin", "directory with kubeinit and meshd")
	keep   = flag.Bool("keep", false, "after a failure, keep the machine until SIGINT or SIGTERM")
)

func main() {
	config.Version = cmp.Or(os.Getenv(kubelab.VersionVariable), defaultVersion)
	config.AddFlags()
	harness.Main("vm", run)
}

func run(ctx context.Context, out io.Writer) error {
	dir, err := filepath.Abs(*bin)
	if err != nil {
		return err
	}
	leftovers, err := config.Run(ctx, out, func(ctx context.Context, world *kubelab.World) error {
		vm, err := world.StartFreshVM(ctx)
		if err != nil {
			return err
		}
		s := suite{Shell: kubeharness.Shell{World: world, Out: out, Bin: dir, User: kubeharness.Operator}, vm: vm}
		err = harness.Steps(ctx, s.checkHost, s.install, s.checkNewCluster, s.protectDatabase, s.checkPolicies, s.failClosed,
			s.reboot, s.checkHost, s.checkRebootedCluster, s.checkPolicies, s.refusePolicies, s.enforcePolicies, s.checkPolicies, s.reset)
		if err != nil && config.Collect != "" {
			err = errors.Join(err, vm.Collect(ctx, config.Collect))
		}
		if err != nil && *keep {
			fmt.Fprintln(out, err)
			err = errors.Join(err, s.Keep(ctx))
		}
		return err
	})
	if err != nil {
		return err
	}
	return harness.Conclude(out, "vm: control plane ready on cgroup v2 with AppArmor, after reboot 1/1,", leftovers)
}
