package main

import (
	"context"
	_ "embed"
	"io"
	"os"
	"strings"

	"github.com/planetmesh/planetmesh/lab/demo/harness"
	"github.com/planetmesh/planetmesh/lab/demo/harness/kubeharness"
	"github.com/planetmesh/planetmesh/lab/kubelab"
)

//go:embed inventory.yaml
var inventory []byte

// spare is the server that is not in the inventory.
const spare = "node04"

// lab is the laboratory with the programs under test.
type lab struct {
	out   io.Writer
	bin   string
	world *kubelab.World
}

// A user works on the operator's machine: the operator, or a tenant in a directory that has only its own kubeconfig.
type user string

const operator user = kubeharness.Operator

func (l *lab) shell(u user) kubeharness.Shell {
	return kubeharness.Shell{World: l.world, Out: l.out, Bin: l.bin, User: string(u)}
}

// build makes the mesh and the cluster.
func (l *lab) build(ctx context.Context) error {
	if err := l.world.StartMesh(ctx, "acme"); err != nil {
		return err
	}
	return l.shell(operator).Build(ctx, l.world.Assets().Inventory(inventory), false)
}

// keep builds the cluster and waits for the end of ctx.
func (l *lab) keep(ctx context.Context) error {
	return harness.Steps(ctx, l.build, l.shell(operator).Keep)
}

// exec builds the cluster, and runs a program as the operator in dir.
func (l *lab) exec(ctx context.Context, dir string, args []string) error {
	if err := l.build(ctx); err != nil {
		return err
	}
	c := l.shell(operator).Command(ctx, args...)
	c.Dir, c.Env = dir, append(append(os.Environ(), c.Env...), "PLANETMESH_LAB=1")
	return kubeharness.ShowCommand(l.out, string(operator), strings.Join(args, " "), c)
}

// lend has the owner of the spare server join the server by invitation.
func (l *lab) lend(ctx context.Context) error {
	if err := l.shell(operator).Lend(ctx, spare, "site30", "kubeinit", "planet-agent"); err != nil {
		return err
	}
	return l.shell(operator).Show(ctx,
		"kubectl wait node/"+spare+" --for=condition=Ready --timeout=3m",
		"kubectl -n planet-system rollout status daemonset/planet-agent --timeout=3m",
		"kubectl get nodes -L planetmesh/continent,planetmesh/country,planetmesh/lent")
}

// takeDown removes tenants, lent server and cluster. It notes what the experiments and the tenants have left in the cluster,
// and the images that are left on the hosts, which no snapshot shows.
func (l *lab) takeDown(ctx context.Context, r *result) error {
	note := func(where, text, word string) {
		for line := range strings.Lines(text) {
			if strings.Contains(line, word) {
				r.leftovers = append(r.leftovers, where+": "+strings.TrimSpace(line))
			}
		}
	}
	text, err := l.shell(operator).Output(ctx, "", "kubectl", "get", "planets,pods,jobs,services,configmaps", "--all-namespaces", "-l", "planetmesh.io/experiment", "-o", "name")
	if err != nil {
		return err
	}
	note("after the experiments", text, "/")
	if err := l.shell(operator).Show(ctx, "kubeinit tenant list -f cluster.yaml", "kubeinit tenant remove alice -f cluster.yaml --yes", "kubeinit tenant remove bob -f cluster.yaml --yes"); err != nil {
		return err
	}
	if text, err = l.shell(operator).Output(ctx, "", "kubectl", "get", "namespaces,clusterrolebindings", "-o", "name"); err != nil {
		return err
	}
	note("after tenant remove", text, "tenant-")
	if _, err := l.shell(alice).Output(ctx, "", "kubectl", "get", "nodes"); err == nil {
		note("after tenant remove", "alice's kubeconfig works", "")
	}
	if err := l.shell(operator).Own(ctx, spare, "kubeinit node leave --yes"); err != nil {
		return err
	}
	if err := l.shell(operator).Show(ctx, "kubeinit reset -f cluster.yaml --yes"); err != nil {
		return err
	}
	for _, h := range l.world.Hosts() {
		if text, err = h.Exec(ctx, "ctr", "-n", "k8s.io", "images", "ls", "-q"); err != nil {
			return err
		}
		note(h.Name(), text, "planet-agent")
	}
	return nil
}
