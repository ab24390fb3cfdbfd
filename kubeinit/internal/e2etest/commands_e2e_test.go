//go:build e2ekube

package e2etest

import (
	"bufio"
	"bytes"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/lab/netlab"
)

func program(t *testing.T, name string) string {
	t.Helper()
	file, err := filepath.Abs(filepath.Join("../../..", "bin", name))
	if err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(file); err != nil {
		t.Fatalf("%v; make build", err)
	}
	return file
}

// kubeinit runs a command, and returns its exit code and what it printed on both streams.
func (c *cluster) kubeinit(args ...string) (int, string) {
	c.t.Helper()
	var out bytes.Buffer
	code := c.runKubeinit(&out, &out, args...)
	return code, out.String()
}

// runKubeinit runs a command with the inventory cluster.yaml, and returns the exit code.
func (c *cluster) runKubeinit(stdout, stderr io.Writer, args ...string) int {
	c.t.Helper()
	cmd := c.world.Operator().Command(c.t.Context(), program(c.t, "kubeinit"), append(args, "-f", "cluster.yaml")...)
	cmd.Stdout, cmd.Stderr = stdout, stderr
	if err := cmd.Run(); err != nil && cmd.ProcessState == nil {
		c.t.Fatal(err)
	}
	return cmd.ProcessState.ExitCode()
}

func (c *cluster) mustKubeinit(args ...string) string {
	c.t.Helper()
	code, out := c.kubeinit(args...)
	if code != 0 {
		c.t.Fatalf("kubeinit %s: exit code %d\n%s", strings.Join(args, " "), code, out)
	}
	return out
}

// kubeinitWithoutInventory runs a command that does not take -f.
func (c *cluster) kubeinitWithoutInventory(args ...string) string {
	c.t.Helper()
	cmd := c.world.Operator().Command(c.t.Context(), program(c.t, "kubeinit"), args...)
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := cmd.Run(); err != nil {
		c.t.Fatalf("kubeinit %s: %v\n%s", strings.Join(args, " "), err, &out)
	}
	return out.String()
}

// resumeCommand prepares an apply or upgrade that takes over the lock of a killed run.
func (c *cluster) resumeCommand(verb string) *netlab.Cmd {
	return c.world.Operator().Command(c.t.Context(), program(c.t, "kubeinit"), verb, "--yes", "--json", "--break-lock", "-f", "cluster.yaml")
}

// killAt sends SIGKILL to kubeinit when a line of its output has all the words. The result is false if kubeinit ended
// earlier.
func (c *cluster) killAt(verb string, words ...string) bool {
	c.t.Helper()
	cmd := c.resumeCommand(verb)
	var problems bytes.Buffer
	cmd.Stderr = &problems
	out, err := cmd.StdoutPipe()
	if err != nil {
		c.t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	killed, last := false, []string(nil)
	lines := bufio.NewScanner(out)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		last = append(last[max(0, len(last)-4):], lines.Text())
		if !killed && !slices.ContainsFunc(words, func(w string) bool { return !strings.Contains(lines.Text(), w) }) {
			killed = true
			if err := cmd.Process.Kill(); err != nil {
				c.t.Error(err)
			}
		}
	}
	if err := cmd.Wait(); !killed {
		c.t.Logf("kubeinit ended: %v\n%.4000s\n%s", err, strings.Join(last, "\n"), &problems)
	}
	return killed
}

func (c *cluster) kubectl(args ...string) string {
	c.t.Helper()
	out, err := c.world.Host("master01").Exec(c.t.Context(), append([]string{"kubectl"}, args...)...)
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

// kubectlOn runs kubectl on a control plane.
func (c *cluster) kubectlOn(plane string, args ...string) (string, error) {
	return c.world.Host(plane).Exec(c.t.Context(), append([]string{"kubectl"}, args...)...)
}

func (c *cluster) etcdctl(member string, args ...string) string {
	c.t.Helper()
	return c.kubectl(append([]string{
		"-n", "kube-system", "exec", "etcd-" + member, "--", "etcdctl", "--cacert=/etc/kubernetes/pki/etcd/ca.crt",
		"--cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt", "--key=/etc/kubernetes/pki/etcd/healthcheck-client.key",
	}, args...)...)
}

// on runs a shell script on a host. Every command of the script must succeed.
func (c *cluster) on(host, script string) string {
	c.t.Helper()
	out, err := c.world.Host(host).Exec(c.t.Context(), "sh", "-ec", script)
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

// exec runs a shell script on a host. Only the last command of the script must succeed.
func (c *cluster) exec(host, script string) string {
	c.t.Helper()
	out, err := c.world.Host(host).Exec(c.t.Context(), "sh", "-c", script)
	if err != nil {
		c.t.Fatal(err)
	}
	return out
}

// onOperator runs a program on the operator's workstation.
func (c *cluster) onOperator(name string, args ...string) {
	c.t.Helper()
	if out, err := c.world.Operator().Command(c.t.Context(), name, args...).CombinedOutput(); err != nil {
		c.t.Fatalf("%s: %v\n%s", name, err, out)
	}
}

// operatorFile is a file in the operator's home directory.
func (c *cluster) operatorFile(name string) string {
	c.t.Helper()
	text, err := c.world.Operator().Command(c.t.Context(), "cat", name).Output()
	if err != nil {
		c.t.Fatal(err)
	}
	return string(text)
}

func (c *cluster) writeOperatorFile(name string, text []byte) {
	c.t.Helper()
	if err := c.world.Operator().Net().WriteFile(filepath.Join(c.world.Operator().Home(), name), text, 0o644); err != nil {
		c.t.Fatal(err)
	}
}

// writeInventory replaces the inventory that all commands read.
func (c *cluster) writeInventory(text []byte) {
	c.t.Helper()
	c.writeOperatorFile("cluster.yaml", text)
}
