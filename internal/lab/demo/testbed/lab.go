package main

import (
	"bytes"
	"context"
	_ "embed"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/planetmesh/planetmesh/internal/lab/kubelab"
	"github.com/planetmesh/planetmesh/internal/lab/netlab"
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

const operator user = "operator"

func (l *lab) home(u user) string {
	if u == operator {
		return l.world.Operator().Home()
	}
	return filepath.Join(l.world.Operator().Net().Dir(), string(u))
}

// command prepares kubectl, kubeinit or any other program for a user.
func (l *lab) command(ctx context.Context, u user, args ...string) *netlab.Cmd {
	c := l.world.Operator().Command(ctx, "env", args...) // env searches the user's PATH
	c.Dir = l.home(u)
	kubectl := filepath.Join(l.world.Operator().Net().Dir(), "bin")
	c.Env = append(c.Env, "HOME="+c.Dir, "KUBECONFIG="+filepath.Join(c.Dir, string(u)+".kubeconfig"), "PATH="+l.bin+":"+kubectl+":"+os.Getenv("PATH"))
	return c
}

// output runs a user's command without showing it.
func (l *lab) output(ctx context.Context, u user, stdin string, args ...string) (string, error) {
	c := l.command(ctx, u, args...)
	var problem bytes.Buffer
	c.Stdin, c.Stderr = strings.NewReader(stdin), &problem
	out, err := c.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(problem.Bytes()))
	}
	return string(out), err
}

// show runs a user's command line, and shows it with its output.
func (l *lab) show(ctx context.Context, out io.Writer, u user, line string) error {
	return showCommand(out, string(u), line, l.command(ctx, u, strings.Fields(line)...))
}

func showCommand(out io.Writer, prompt, line string, c *netlab.Cmd) error {
	fmt.Fprintf(out, "\n%s$ %s\n", prompt, line)
	c.Stdout, c.Stderr = out, out
	if err := c.Run(); err != nil {
		return fmt.Errorf("%s: %w", line, err)
	}
	return nil
}

// operate shows commands of the operator, up to the first that fails.
func (l *lab) operate(ctx context.Context, lines ...string) error {
	for _, line := range lines {
		if err := l.show(ctx, l.out, operator, line); err != nil {
			return err
		}
	}
	return nil
}

// build makes the mesh and the cluster, and gives the operator kubectl and a kubeconfig.
func (l *lab) build(ctx context.Context) error {
	if err := l.world.StartMesh(ctx, "planet"); err != nil {
		return err
	}
	machine, text := l.world.Operator().Net(), l.world.Assets().Inventory(inventory)
	if err := machine.WriteFile(filepath.Join(l.home(operator), "cluster.yaml"), text, 0o644); err != nil {
		return err
	}
	if _, err := machine.Run(ctx, "sh", "-c", `mkdir bin && ln -s "$0" bin/kubectl`, l.world.Assets().Program("kubectl")); err != nil {
		return err
	}
	fmt.Fprintf(l.out, "\noperator$ cat cluster.yaml\n%s", text)
	return l.operate(ctx, "kubeinit apply -f cluster.yaml --yes",
		fmt.Sprintf("kubeinit kubeconfig -f cluster.yaml --server %s:6443 --out operator.kubeconfig", l.world.Host("master01").Addr()))
}

// keep builds the cluster and waits for the end of ctx.
func (l *lab) keep(ctx context.Context) error {
	if err := l.build(ctx); err != nil {
		return err
	}
	p, err := l.world.Operator().Net().StartCommand(l.command(ctx, operator, "sleep", "infinity"))
	if err != nil {
		return err
	}
	fmt.Fprintf(l.out, "\noperator pid %d\nFor the operator's shell: nsenter -t %[1]d -n -m -u -p -w env $(tr '\\0' ' ' </proc/%[1]d/environ) bash\n", p.Pid())
	<-ctx.Done()
	return nil
}

// exec builds the cluster, and runs a program as the operator in dir.
func (l *lab) exec(ctx context.Context, dir string, args []string) error {
	if err := l.build(ctx); err != nil {
		return err
	}
	c := l.command(ctx, operator, args...)
	c.Dir, c.Env = dir, append(append(os.Environ(), c.Env...), "PLANETMESH_LAB=1")
	return showCommand(l.out, string(operator), strings.Join(args, " "), c)
}

// own shows a command of the spare server's owner.
func (l *lab) own(ctx context.Context, line string) error {
	return showCommand(l.out, "owner@"+spare, line, l.world.Host(spare).Command(ctx, "sh", "-c", "cd /root && PATH=/root/bin:$PATH "+line))
}

// lend has the owner of the spare server join it by invitation. The operator's SSH key is removed from it first.
func (l *lab) lend(ctx context.Context) error {
	server := l.world.Host(spare)
	if _, err := server.Exec(ctx, "rm", "/root/.ssh/authorized_keys"); err != nil {
		return err
	}
	const invitation = spare + ".invitation"
	if err := l.operate(ctx, fmt.Sprintf("kubeinit invite create %s -f cluster.yaml --site site30 --address %s --out %s", spare, server.Addr(), invitation)); err != nil {
		return err
	}
	for from, to := range map[string]string{
		filepath.Join(l.home(operator), invitation): invitation, filepath.Join(l.bin, "kubeinit"): "bin/kubeinit", filepath.Join(l.bin, "planet-agent"): "bin/planet-agent",
	} {
		data, err := l.world.Operator().Net().ReadFile(from)
		if err == nil {
			err = server.WriteFile(ctx, "/root/"+to, data, 0o700)
		}
		if err != nil {
			return err
		}
	}
	if err := l.own(ctx, "kubeinit node join "+invitation+" --cpu 1 --memory 2Gi --yes"); err != nil {
		return err
	}
	return l.operate(ctx,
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
	text, err := l.output(ctx, operator, "", "kubectl", "get", "planets,pods,jobs,services,configmaps", "--all-namespaces", "-l", "planetmesh.io/experiment", "-o", "name")
	if err != nil {
		return err
	}
	note("after the experiments", text, "/")
	if err := l.operate(ctx, "kubeinit tenant list -f cluster.yaml", "kubeinit tenant remove alice -f cluster.yaml --yes", "kubeinit tenant remove bob -f cluster.yaml --yes"); err != nil {
		return err
	}
	if text, err = l.output(ctx, operator, "", "kubectl", "get", "namespaces,clusterrolebindings", "-o", "name"); err != nil {
		return err
	}
	note("after tenant remove", text, "tenant-")
	if _, err := l.output(ctx, alice, "", "kubectl", "get", "nodes"); err == nil {
		note("after tenant remove", "alice's kubeconfig works", "")
	}
	if err := l.own(ctx, "kubeinit node leave --yes"); err != nil {
		return err
	}
	if err := l.operate(ctx, "kubeinit reset -f cluster.yaml --yes"); err != nil {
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
