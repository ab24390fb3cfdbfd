package kubeharness

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/planetmesh/planetmesh/lab/kubelab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// Operator is the name of the user who has the inventory and the SSH key.
const Operator = "operator"

// Shell runs the commands of a user on the operator's machine. Other users than the Operator have a directory of their own.
type Shell struct {
	World *kubelab.World
	Out   io.Writer
	Bin   string // the absolute path of the directory with the programs under test
	User  string
}

// Home is the user's working directory, with the file USER.kubeconfig.
func (s Shell) Home() string {
	if s.User == Operator {
		return s.World.Operator().Home()
	}
	return filepath.Join(s.World.Operator().Net().Dir(), s.User)
}

// Command prepares kubectl, kubeinit or any other program.
func (s Shell) Command(ctx context.Context, args ...string) *netlab.Cmd {
	c := s.World.Operator().Command(ctx, "env", args...) // env searches the user's PATH
	c.Dir = s.Home()
	kubectl := filepath.Join(s.World.Operator().Net().Dir(), "bin")
	c.Env = append(c.Env, "HOME="+c.Dir, "KUBECONFIG="+filepath.Join(c.Dir, s.User+".kubeconfig"), "PATH="+s.Bin+":"+kubectl+":"+os.Getenv("PATH"))
	return c
}

// Output runs a command without showing the command.
func (s Shell) Output(ctx context.Context, stdin string, args ...string) (string, error) {
	c := s.Command(ctx, args...)
	var problem bytes.Buffer
	c.Stdin, c.Stderr = strings.NewReader(stdin), &problem
	out, err := c.Output()
	if err != nil {
		err = fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, bytes.TrimSpace(problem.Bytes()))
	}
	return string(out), err
}

// Show runs command lines and shows them with their output, up to the first line that fails.
func (s Shell) Show(ctx context.Context, lines ...string) error {
	for _, line := range lines {
		if err := ShowCommand(s.Out, s.User, line, s.Command(ctx, "sh", "-c", line)); err != nil {
			return err
		}
	}
	return nil
}

// ShowCommand prints a prompt with a line, and runs c.
func ShowCommand(out io.Writer, prompt, line string, c *netlab.Cmd) error {
	fmt.Fprintf(out, "\n%s$ %s\n", prompt, line)
	c.Stdout, c.Stderr = out, out
	if err := c.Run(); err != nil {
		return fmt.Errorf("%s: %w", line, err)
	}
	return nil
}

// WriteFile writes a private file into Home.
func (s Shell) WriteFile(name string, text []byte) error {
	return s.World.Operator().Net().WriteFile(filepath.Join(s.Home(), name), text, 0o600)
}

// Build makes the cluster of an inventory on a running mesh, and gives the operator kubectl and a kubeconfig. Build does
// the manual steps of a site behind an OpenVPN router.
func (s Shell) Build(ctx context.Context, inventory []byte, openVPN bool) error {
	if err := s.WriteFile("cluster.yaml", inventory); err != nil {
		return err
	}
	if _, err := s.World.Operator().Net().Run(ctx, "sh", "-c", `mkdir bin && ln -s "$0" bin/kubectl`, s.World.Assets().Program("kubectl")); err != nil {
		return err
	}
	fmt.Fprintf(s.Out, "\n%s$ cat cluster.yaml\n%s", s.User, inventory)
	if openVPN {
		plan, err := s.Output(ctx, "", "kubeinit", "plan", "-f", "cluster.yaml")
		if err == nil {
			err = s.World.Type(ctx, kubelab.Instructions(plan))
		}
		if err != nil {
			return err
		}
	}
	return s.Show(ctx, "kubeinit apply -f cluster.yaml --yes",
		fmt.Sprintf("kubeinit kubeconfig -f cluster.yaml --server %s:6443 --out %s.kubeconfig", s.World.Host("master01").Addr(), s.User))
}

// Keep says how to open the user's shell, and waits for the end of ctx.
func (s Shell) Keep(ctx context.Context) error {
	p, err := s.World.Operator().Net().StartCommand(s.Command(ctx, "PLANETMESH_LAB=1", "sleep", "infinity"))
	if err != nil {
		return err
	}
	fmt.Fprintf(s.Out, "\noperator pid %d\nFor the operator's shell: nsenter -t %[1]d -n -m -u -p -w env $(tr '\\0' ' ' </proc/%[1]d/environ) bash\n", p.Pid())
	<-ctx.Done()
	return nil
}

// Own shows a command of a lent server's owner.
func (s Shell) Own(ctx context.Context, server, line string) error {
	return ShowCommand(s.Out, "owner@"+server, line, s.World.Host(server).Command(ctx, "sh", "-c", "cd /root && PATH=/root/bin:$PATH "+line))
}

// Lend has the owner of a server join the server by invitation, with programs from Bin. Lend first removes the operator's
// SSH key from the server.
func (s Shell) Lend(ctx context.Context, name, site string, programs ...string) error {
	server, invitation := s.World.Host(name), name+".invitation"
	if _, err := server.Exec(ctx, "rm", "/root/.ssh/authorized_keys"); err != nil {
		return err
	}
	if err := s.Show(ctx, fmt.Sprintf("kubeinit invite create %s -f cluster.yaml --site %s --address %s --out %s", name, site, server.Addr(), invitation)); err != nil {
		return err
	}
	files := map[string]string{invitation: filepath.Join(s.Home(), invitation)}
	for _, p := range programs {
		files["bin/"+p] = filepath.Join(s.Bin, p)
	}
	for to, from := range files {
		data, err := s.World.Operator().Net().ReadFile(from)
		if err == nil {
			err = server.WriteFile(ctx, "/root/"+to, data, 0o700)
		}
		if err != nil {
			return err
		}
	}
	return s.Own(ctx, name, "kubeinit node join "+invitation+" --cpu 1 --memory 2Gi --yes")
}
