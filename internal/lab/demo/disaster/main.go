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
	"os"
	"os/signal"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1:], os.Stdout); err != nil {
		fmt.Fprintln(os.Stderr, "demo-disaster:", err)
		stop()
		os.Exit(1)
	}
}

// limit is how long the demo may take once the machines' programs are built.
const limit = 40 * time.Minute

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

func run(ctx context.Context, args []string, out io.Writer) error {
	flags := flag.NewFlagSet("demo-disaster", flag.ContinueOnError)
	meshd := flags.String("meshd", "bin/meshd", "meshd program for the routers")
	kubeinit := flags.String("kubeinit", "bin/kubeinit", "kubeinit program for the operator")
	builder := flags.String("built-by", "", "kubeinit of an earlier release that builds the cluster, to show its adoption")
	only := flags.String("drifts", "", "make only the changes that match this regular expression")
	collect := flags.String("collect", "", "folder for the logs of all machines if something does not work")
	err := flags.Parse(args)
	if err != nil {
		return err
	}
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
	d.world, err = kubelab.Start(ctx, kubelab.Options{
		Hosts: append([]string{oldPlane, newPlane, foreign}, workers...), Meshd: *meshd, Containerd: kubelab.ContainerdStock,
		Logf: func(format string, args ...any) { fmt.Fprintf(out, format+"\n", args...) },
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	if err = d.show(ctx); (err != nil || d.survived < d.drifts) && *collect != "" {
		err = errors.Join(err, d.world.Collect(context.WithoutCancel(ctx), *collect))
	}
	err = errors.Join(err, d.world.Close())
	d.leftovers = append(d.leftovers, d.world.Leftovers()...)
	for _, l := range d.leftovers {
		fmt.Fprintln(out, "left over:", l)
	}
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "demo-disaster: drifts %d/%d survived, restored %d/1, workers kept %d/%d, leftovers %d\n",
		d.survived, d.drifts, d.restored, d.kept, len(workers), len(d.leftovers))
	if d.survived < d.drifts || d.kept < len(workers) || len(d.leftovers) > 0 {
		return errors.New("not everything works")
	}
	return nil
}

func (d *demo) show(ctx context.Context) error {
	if err := d.world.StartMesh(ctx, "planet"); err != nil {
		return err
	}
	before, err := d.world.Snapshots(ctx)
	if err != nil {
		return err
	}
	for _, step := range []func(context.Context) error{d.build, d.drift, d.restore, d.reset} {
		if err := step(ctx); err != nil {
			return err
		}
	}
	after, err := d.world.Snapshots(ctx)
	if err != nil {
		return err
	}
	delete(before, oldPlane)
	d.leftovers = kubelab.DiffAll(before, after)
	return nil
}

// build makes the cluster and its canaries.
func (d *demo) build(ctx context.Context) (err error) {
	if err := d.writeInventory("cluster.yaml", d.inventory("")); err != nil {
		return err
	}
	if _, err := d.say(ctx, d.builder, "apply", "-f", "cluster.yaml", "--yes"); err != nil {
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
	if plan, err := d.say(ctx, d.kubeinit, "plan", "-f", "cluster.yaml"); err != nil || strings.Contains(plan, "DESTRUCTIVE") {
		return errors.Join(errors.New("the plan for a healthy cluster fails or is destructive"), err)
	}
	return d.intact(ctx)
}

// restore loses the control plane for good, and rebuilds it on another machine.
func (d *demo) restore(ctx context.Context) error {
	if _, err := d.say(ctx, d.kubeinit, "backup", "-f", "cluster.yaml", "--out", "planet.age"); err != nil {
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
	if _, err := d.say(ctx, d.kubeinit, "restore", "-f", "cluster.yaml", "--from", "planet.age", "--yes"); err != nil {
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
	printed, err := d.say(ctx, d.kubeinit, "reset", "-f", "cluster.yaml", "--yes")
	if err != nil {
		return err
	}
	if !strings.Contains(printed, "DESTRUCTIVE on "+d.plane) || !strings.Contains(printed, "saved a backup") {
		return errors.New("reset did not announce the loss, or saved no backup")
	}
	_, err = d.sh(ctx, workers[0], "grep -x "+canary+" "+volume+"/thesis && rm -r "+volume)
	return err
}

// say shows a command of the operator, runs it and returns what it printed. Of a run that
// succeeds, the lines of single steps are left out.
func (d *demo) say(ctx context.Context, program string, args ...string) (string, error) {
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
