//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// operationsPage has the commands of the first year.
const operationsPage = "docs/kubernetes/operations.md"

// inventoryFile is what kubeinit init writes.
const inventoryFile = "cluster.yaml"

// ssh takes its home directory from the user database, and so needs the paths of the operator's files.
const ssh = `ssh -i "$HOME/.ssh/id_ed25519" -oUserKnownHostsFile="$HOME/.ssh/known_hosts" `

// clusterSteps are those of the tutorials of Kubernetes and of the test bed, for a laboratory with a minor version of
// Kubernetes. This function has all that the laboratory does differently from a reader.
func clusterSteps(minor string) ([]step, error) {
	cluster, clusterErr := readPage(kubernetesPage)
	experiments, err := readPage(testbedPage)
	if err := errors.Join(clusterErr, err); err != nil {
		return nil, err
	}
	// Fresh hosts need some settings, and the repository has one version.
	afterInit := 1 + slices.IndexFunc(cluster, isInit)
	steps := slices.Concat(cluster[:afterInit], []step{
		{where: kubernetesPage, file: inventoryFile, content: "cluster:\n" + kubelab.Settings},
		{where: kubernetesPage, prompt: "workstation", command: `sed -i 's/^  version: .*/  version: "` + minor + `"/' ` + inventoryFile},
	}, cluster[afterInit:], experiments)
	// The first apply has a terminal, on which the reader agrees once.
	answered := "echo y | script -qec 'kubeinit apply' /dev/null"
	for i := range steps {
		if steps[i].command == "kubeinit apply" {
			steps[i].command = answered
			answered = "kubeinit apply --yes"
		}
	}
	return steps, adapt(steps, []replacement{
		// The workstation has the files of this machine, where make dist has run and where nothing may be installed.
		{"git clone https://github.com/planetmesh/planetmesh && cd planetmesh", `cp -R "$SOURCE/examples" .`},
		{"make dist DIST_PLATFORMS=linux/amd64", `ln -s "$DIST" dist`},
		{"sudo tar -C /usr/local", "tar -C local"},
		{"amd64", runtime.GOARCH},
		{"ssh root@", ssh + "root@"},
		// The machines have other addresses.
		{"203.0.113.10", "192.168.10.101"},
		{"203.0.113.11", "192.168.30.101"},
		{"ubuntu@198.51.100.9", kubelab.SudoUser + "@192.168.20.101"},
		// The registry has no busybox.
		{"spec:\n  parameters:\n", "spec:\n  images: {busybox: busybox}\n  parameters:\n"},
	})
}

func isInit(s step) bool { return strings.HasPrefix(s.command, "kubeinit init ") }

// prepareWorkstation makes the directory that stands for /usr/local, with the kubectl in $0, and the directory that
// stands for the image busybox.
const prepareWorkstation = `mkdir -p local/bin busybox/bin
ln -s "$0" local/bin/kubectl
cp "$(command -v busybox)" busybox/bin/
ldd busybox/bin/busybox 2>/dev/null | grep -o '/[^ ]*' | xargs -r cp --parents -L -t busybox
for applet in $(busybox --list); do [ -e "busybox/bin/$applet" ] || ln -s busybox "busybox/bin/$applet"; done`

// followCluster follows the tutorial of Kubernetes, then that of the test bed, and then the first year of the same cluster.
func followCluster(ctx context.Context, r *reader, dist string) error {
	config := kubeharness.Config{
		Options: kubelab.Options{Hosts: []string{"master01", "master02", "master03", "node01", "node02", "node03"}, Routed: true, Outside: true},
		Timeout: 90 * time.Minute, Collect: *collect,
	}
	var onHosts []string
	leftovers, err := config.Run(ctx, r.out, func(ctx context.Context, world *kubelab.World) error {
		m, err := newMachines(ctx, world)
		if err != nil {
			return err
		}
		if err := followPages(ctx, r, m, dist); err != nil {
			return err
		}
		after, err := world.Snapshots(ctx)
		maps.DeleteFunc(m.before, func(name, _ string) bool { return !world.Host(name).On() })
		onHosts = slices.DeleteFunc(kubelab.DiffAll(m.before, after), kubelab.IsSystemState)
		return err
	})
	if err != nil {
		return err
	}
	if len(r.inspected) > 0 {
		return fmt.Errorf("%w; left over: %q", errors.Join(r.inspected...), append(leftovers, onHosts...))
	}
	// A step fails if a port is exposed, or if the mesh has a member that the inventory lacks.
	result := fmt.Sprintf("first-year: steps %d/%[1]d as written, exposed 0, strays 0,", len(firstYear))
	return harness.Conclude(r.out, result, append(leftovers, onHosts...))
}

// followPages works in the operator's home directory, for the administrator and for the researcher. The prompt laptop has
// a home directory of its own.
func followPages(ctx context.Context, r *reader, world *machines, dist string) error {
	source, err := os.Getwd()
	if err != nil {
		return err
	}
	version := world.Assets().Version()
	steps, err := clusterSteps(version[1:strings.LastIndexByte(version, '.')])
	if err != nil {
		return err
	}
	r.pages += 2
	if *only == "first-year" {
		steps = slices.DeleteFunc(steps, func(s step) bool { return strings.HasPrefix(s.where, testbedPage) })
		r.pages--
	}
	operator := world.Operator()
	if out, err := operator.Command(ctx, "sh", "-ec", prepareWorkstation, world.Assets().Program("kubectl")).CombinedOutput(); err != nil {
		return fmt.Errorf("prepare the workstation: %w: %s", err, out)
	}
	homes := map[string]string{"workstation": operator.Home(), "alice": operator.Home(), "laptop": filepath.Join(operator.Home(), "laptop")}
	sh := func(ctx context.Context, prompt, script string) (*netlab.Cmd, error) {
		if homes[prompt] == "" {
			return nil, fmt.Errorf("the laboratory has no machine %s", prompt)
		}
		c := operator.Command(ctx, "sh", "-ec", script)
		c.Dir = homes[prompt]
		c.Env = append(c.Env, "HOME="+c.Dir, "SOURCE="+source, "DIST="+dist, "PATH="+filepath.Join(operator.Home(), "local/bin")+":"+os.Getenv("PATH"))
		return c, nil
	}
	r.exports += shellFunctions
	write := func(name, content string) error { return world.writeFile(ctx, name, content) }
	for _, s := range steps {
		var delay time.Duration
		if isInit(s) { // the other commands need no delay, which costs CPU time
			delay = 40 * time.Millisecond
		}
		if err := world.delayLagos(ctx, delay); err != nil {
			return err
		}
		if err := r.inspectFailure(ctx, sh, r.follow(ctx, []step{s}, sh, write)); err != nil {
			return err
		}
	}
	return followFirstYear(ctx, r, world, sh)
}

// inspectFailure runs the command of -inspect after a failure. It returns nil if the run shall go on.
func (r *reader) inspectFailure(ctx context.Context, sh shell, failure error) error {
	if failure == nil || *inspect == "" {
		return failure
	}
	fmt.Fprintf(r.out, "\n# failed: %v\n", failure)
	if err := r.enter(ctx, step{prompt: "workstation", command: *inspect}, sh); err != nil {
		return errors.Join(failure, err)
	}
	r.inspected = append(r.inspected, failure)
	return nil
}
