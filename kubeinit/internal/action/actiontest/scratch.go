//go:build integration && packages

package actiontest

import (
	"bytes"
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
)

// enterScratchRoot runs a command in a copy-on-write view of this machine that lives in memory,
// with loopback as its only network.
const enterScratchRoot = `mount -t tmpfs none "$0"; cd "$0"; mkdir up work root
mount -t overlay overlay -o lowerdir=/,upperdir=up,workdir=work root
mount --rbind /dev root/dev; mount -t proc proc root/proc; mount -t tmpfs none root/run; mount -t tmpfs none root/tmp
cp "$1" root/tmp/test; cp -r "$2" root/tmp/inventory; mkdir root/tmp/cwd; shift 2; ip link set lo up; : >root` + scratchMark + `
exec chroot root env -C /tmp/cwd -u TMPDIR /tmp/test "$@"`

// scratchMark exists only on the tmpfs of a scratch root.
const scratchMark = "/run/kubeinit-test-scratch-root"

// InScratchRoot reports whether the test runs in a scratch root, as process 1 of its namespace. Otherwise InScratchRoot
// runs the test again in a scratch root. The tests destroy their root, so no inherited variable counts as proof.
func InScratchRoot(t *testing.T) bool {
	t.Helper()
	if _, err := os.Stat(scratchMark); err == nil && os.Getpid() == 1 {
		return true
	}
	self, err1 := os.Executable()
	data, err2 := filepath.Abs("../inventory") // for kubetest.Reference
	if err := errors.Join(err1, err2); err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(t.Context(), "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child",
		"sh", "-ec", enterScratchRoot, t.TempDir(), self, data, "-test.v", "-test.run=^"+t.Name()+"$").CombinedOutput()
	if t.Logf("%s", out); err != nil {
		t.Fatal(err)
	}
	return false
}

// Shell runs a script and returns its output. The test fails if the script fails.
func Shell(t *testing.T, script string) string {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), "sh", "-ec", script).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// ScratchHost is the scratch root as a host.
type ScratchHost struct{}

// Name implements host.Host.
func (ScratchHost) Name() string { return "node01" }

// Close implements host.Host.
func (ScratchHost) Close() error { return nil }

// RunUnit runs the command directly, because the scratch root has no systemd.
func (h ScratchHost) RunUnit(ctx context.Context, _ string, c host.Command) (host.Output, error) {
	return h.Run(ctx, c)
}

// Run implements host.Host.
func (ScratchHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	cmd := exec.CommandContext(ctx, "env", slices.Concat(c.Env, c.Args)...)
	var stdout, stderr bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = c.Stdin, &stdout, &stderr
	err := cmd.Run()
	if exit, ran := errors.AsType[*exec.ExitError](err); ran {
		err = &host.ExitError{Host: "node01", Args: c.Args, Code: exit.ExitCode(), Tail: strings.Split(stderr.String(), "\n")}
	}
	return host.Output{Stdout: stdout.String(), Stderr: stderr.String()}, err
}

// ReadFile implements host.Host.
func (ScratchHost) ReadFile(_ context.Context, name string) ([]byte, error) { return os.ReadFile(name) }

// Stat implements host.Host.
func (ScratchHost) Stat(_ context.Context, name string) (host.Info, error) {
	info, err := os.Lstat(name)
	if err != nil {
		return host.Info{}, err
	}
	return host.Info{Mode: info.Mode(), Size: info.Size()}, nil
}

// WriteFile implements host.Host.
func (ScratchHost) WriteFile(_ context.Context, name string, data []byte, mode fs.FileMode) error {
	return errors.Join(os.MkdirAll(filepath.Dir(name), 0o755), os.WriteFile(name, data, mode), os.Chmod(name, mode))
}

// Upload implements host.Host.
func (h ScratchHost) Upload(ctx context.Context, name string, r io.Reader, _ int64, mode fs.FileMode) error {
	data, err := io.ReadAll(r)
	return errors.Join(err, h.WriteFile(ctx, name, data, mode))
}

// Remove implements host.Host.
func (ScratchHost) Remove(_ context.Context, name string) error {
	if err := os.Remove(name); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
