// Disaster shows that kubeinit destroys no data. It builds a real cluster of one control plane
// and two workers, with an encrypted Secret and a file in a mounted volume. It makes changes that
// administrators make, each followed by apply --yes. Then it destroys the control plane, restores
// it from a backup on a new machine, and resets all hosts.
//
// It needs root, 4 GiB of memory and, the first time, half an hour. This is make demo-disaster.
package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

var (
	config   = kubeharness.Config{Options: kubelab.Options{Containerd: kubelab.ContainerdStock, Meshd: "bin/meshd"}, Timeout: 40 * time.Minute}
	kubeinit = flag.String("kubeinit", "bin/kubeinit", "kubeinit program for the operator")
	builder  = flag.String("built-by", "", "kubeinit of an earlier release that builds the cluster, to show its adoption")
	only     = flag.String("drifts", "", "make only the changes that match this regular expression")
)

func main() {
	config.AddFlags()
	harness.Main("demo-disaster", run)
}

// The machines.
const (
	oldPlane = "master01"
	newPlane = "master02"
	foreign  = "master03" // is a cluster of its own
)

var workers = []string{"node01", "node02"}

// demo is one run.
type demo struct {
	out      io.Writer
	kubeinit string
	builder  string // the kubeinit that builds the clusters
	only     *regexp.Regexp
	world    *kubelab.World
	plane    string // the current control plane
	ca       string // of the cluster, as it was built

	drifts, survived, restored, kept int
	leftovers                        []string
}

func run(ctx context.Context, out io.Writer) (err error) {
	d := &demo{out: out, plane: oldPlane}
	if d.only, err = regexp.Compile(*only); err != nil {
		return err
	}
	if d.kubeinit, err = filepath.Abs(*kubeinit); err != nil {
		return err
	}
	if d.builder = d.kubeinit; *builder != "" {
		if d.builder, err = filepath.Abs(*builder); err != nil {
			return err
		}
	}
	config.Hosts = append([]string{oldPlane, newPlane, foreign}, workers...)
	leftovers, err := config.Run(ctx, out, d.show)
	if err != nil {
		return err
	}
	if d.survived < d.drifts || d.kept < len(workers) {
		err = errors.New("want every drift survived and every worker kept")
	}
	result := fmt.Sprintf("demo-disaster: drifts %d/%d survived, restored %d/1, workers kept %d/%d,",
		d.survived, d.drifts, d.restored, d.kept, len(workers))
	return errors.Join(err, harness.Conclude(out, result, append(d.leftovers, leftovers...)))
}

func (d *demo) show(ctx context.Context, world *kubelab.World) error {
	d.world = world
	before, err := kubeharness.StartMesh(ctx, world)
	if err != nil {
		return err
	}
	if err := harness.Steps(ctx, d.build, d.drift, d.restore, d.reset); err != nil {
		return err
	}
	delete(before, oldPlane)
	if d.leftovers, err = before.Leftovers(ctx, world); err != nil {
		return err
	}
	if d.survived < d.drifts {
		return config.CollectLogs(ctx, world)
	}
	return nil
}

// build makes the cluster and its canaries.
func (d *demo) build(ctx context.Context) (err error) {
	if err := d.writeInventory("cluster.yaml", d.inventory("")); err != nil {
		return err
	}
	if _, err := d.operate(ctx, d.builder, "apply", "-f", "cluster.yaml", "--yes"); err != nil {
		return err
	}
	if d.ca, err = d.sh(ctx, d.plane, "cat /etc/kubernetes/pki/ca.crt"); err != nil {
		return err
	}
	if _, err := d.sh(ctx, workers[0], "mkdir -p "+volume+" && echo "+canary+" >"+volume+"/thesis"); err != nil {
		return err
	}
	if _, err := d.sh(ctx, d.plane, "kubectl create -f - <<'END'\n"+canaries+"\nEND\nkubectl wait --for=condition=Ready pod/canary --timeout=180s"); err != nil {
		return err
	}
	if plan, err := d.operate(ctx, d.kubeinit, "plan", "-f", "cluster.yaml"); err != nil || strings.Contains(plan, "DESTRUCTIVE") {
		return errors.Join(errors.New("the plan for a healthy cluster fails or is destructive"), err)
	}
	return d.intact(ctx)
}

// restore loses the control plane for good, and rebuilds it on another machine.
func (d *demo) restore(ctx context.Context) error {
	if _, err := d.operate(ctx, d.kubeinit, "backup", "-f", "cluster.yaml", "--out", "planet.age"); err != nil {
		return err
	}
	identities := map[string]string{}
	const identity = "sha256sum /var/lib/kubelet/pki/kubelet-client-current.pem" // a reset would replace it
	for _, name := range workers {
		var err error
		if identities[name], err = d.sh(ctx, name, identity); err != nil {
			return err
		}
	}
	fmt.Fprintf(d.out, "\n=== %s is destroyed; %s replaces it in the inventory\n", oldPlane, newPlane)
	if err := d.world.Host(oldPlane).PowerOff(ctx); err != nil {
		return err
	}
	d.plane = newPlane
	if err := d.writeInventory("cluster.yaml", d.inventory("")); err != nil {
		return err
	}
	if err := d.refused(ctx, "kubeinit restore"); err != nil {
		return err
	}
	if _, err := d.operate(ctx, d.kubeinit, "restore", "-f", "cluster.yaml", "--from", "planet.age", "--yes"); err != nil {
		return err
	}
	if err := d.intact(ctx); err != nil {
		return err
	}
	d.restored++
	for _, name := range workers {
		// Only a kubelet that reaches the new API server can start a pod and report it.
		_, err := d.sh(ctx, d.plane, fmt.Sprintf(`kubectl run on-%[1]s --image=%[2]s --image-pull-policy=IfNotPresent --overrides='{"spec":{"nodeName":"%[1]s"}}'
kubectl wait --for=condition=Ready pod/on-%[1]s --timeout=120s`, name, kubelab.WebImage))
		if now, _ := d.sh(ctx, name, identity); err != nil || now != identities[name] {
			fmt.Fprintf(d.out, "%s was reset or starts no pod: %v\n", name, err)
			continue
		}
		d.kept++
	}
	return nil
}

// reset takes the cluster down while the volume is mounted. The file has to outlive that.
func (d *demo) reset(ctx context.Context) error {
	printed, err := d.operate(ctx, d.kubeinit, "reset", "-f", "cluster.yaml", "--yes")
	if err != nil {
		return err
	}
	if !strings.Contains(printed, "DESTRUCTIVE on "+d.plane) || !strings.Contains(printed, "saved a backup") {
		return errors.New("reset did not announce the loss, or saved no backup")
	}
	_, err = d.sh(ctx, workers[0], "grep -x "+canary+" "+volume+"/thesis && rm -r "+volume)
	return err
}

// operate shows a command of the operator, runs it and returns what it printed. Of a run that
// succeeds, the lines of single steps are left out.
func (d *demo) operate(ctx context.Context, program string, args ...string) (string, error) {
	fmt.Fprintf(d.out, "\noperator$ kubeinit %s\n", strings.Join(args, " "))
	c := d.world.Operator().Command(ctx, program, args...)
	var printed bytes.Buffer
	c.Stdout, c.Stderr = &printed, &printed
	began := time.Now()
	err := c.Run()
	for line := range strings.Lines(printed.String()) {
		if err != nil && !idleLine.MatchString(line) || err == nil && notableLine.MatchString(line) {
			fmt.Fprint(d.out, line)
		}
	}
	fmt.Fprintf(d.out, "(%.1f s)\n", time.Since(began).Seconds())
	return printed.String(), err
}

var (
	idleLine    = regexp.MustCompile(`^\S+ \S+ \S+ (started|unchanged)\b`)
	notableLine = regexp.MustCompile(`^(DESTRUCTIVE|    will be lost|saved|nothing to do|\d+ changes)|warning: (saved|generated|draining|\S+ was removed)|done after | (init|join|policy)/\S+ done `)
)

// sh runs a script on a machine, and stops at the first command that fails.
func (d *demo) sh(ctx context.Context, host, script string) (string, error) {
	return d.world.Host(host).Exec(ctx, "sh", "-ec", script)
}
