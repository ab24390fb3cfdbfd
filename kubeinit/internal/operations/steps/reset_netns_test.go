//go:build integration

package steps

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube/kubetest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action/actiontest"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
)

// mountHost runs commands in a mount namespace whose /var/lib is empty. Its journal is in memory.
type mountHost struct {
	*actiontest.Machine
	pid int
	bin string // first in PATH
}

func newMountHost(t *testing.T) *mountHost {
	t.Helper()
	c := exec.CommandContext(t.Context(), "sh", "-c", "mount -t tmpfs tmpfs /var/lib && echo && exec sleep 600")
	c.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Wait() }) // the test's context kills it
	if _, err := io.ReadFull(out, make([]byte, 1)); err != nil {
		t.Fatal(err)
	}
	h := &mountHost{Machine: actiontest.New("node01"), pid: c.Process.Pid, bin: t.TempDir()}
	h.fake(t, "systemctl")
	return h
}

// fake replaces a program by one that fails.
func (h *mountHost) fake(t *testing.T, name string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(h.bin, name), []byte("#!/bin/sh\nexit 1\n"), 0o755); err != nil {
		t.Fatal(err)
	}
}

func (h *mountHost) StopUnit(context.Context, string) error { return nil }

func (h *mountHost) ReadFile(ctx context.Context, name string) ([]byte, error) {
	if name == "/proc/mounts" {
		return os.ReadFile(fmt.Sprintf("/proc/%d/mounts", h.pid))
	}
	return h.Machine.ReadFile(ctx, name)
}

func (h *mountHost) Run(ctx context.Context, c host.Command) (host.Output, error) {
	if strings.Contains(strings.Join(c.Args, " "), journal.Dir) {
		return h.Machine.Run(ctx, c)
	}
	args := append([]string{fmt.Sprintf("--mount=/proc/%d/ns/mnt", h.pid), "env", "PATH=" + h.bin + ":" + os.Getenv("PATH")}, c.Args...)
	out, err := exec.CommandContext(ctx, "nsenter", args...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		err = &host.ExitError{Args: c.Args, Code: exit.ExitCode(), Tail: []string{string(exit.Stderr)}}
	}
	return host.Output{Stdout: string(out)}, err
}

func TestResetLeavesWhatIsInAVolume(t *testing.T) {
	const (
		// What the reset script of a control plane deletes in /var/lib.
		deletion = "rm -rf /var/lib/kubelet/* /var/lib/kubelet/.[!.]* /var/lib/etcd/* /var/lib/cni/*"
		volume   = "disk/kubelet/pods/p/volumes/v"
	)
	for _, tt := range []struct {
		name, at    string
		stuck, kept bool
	}{
		{name: "volume of a pod", at: volume},
		{name: "name with a space", at: volume + " 1"},
		{name: "unmount fails", at: volume, stuck: true, kept: true},
		{name: "mount in etcd's directory", at: "etcd/backups", kept: true},
		{name: "mount beside the kubelet's directory", at: "disk/kubelet2"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			h := newMountHost(t)
			sh := func(script string) error {
				_, err := h.Run(t.Context(), host.Command{Args: []string{"sh", "-ec", "cd /var/lib; " + script, "sh", tt.at}})
				return err
			}
			if err := sh(`mkdir -p nfs etcd disk/kubelet/pods; ln -s disk/kubelet kubelet; mount -t tmpfs tmpfs etcd
echo results > nfs/thesis; mkdir -p "$1"; mount --bind nfs "$1"`); err != nil {
				t.Fatal(err)
			}
			if tt.stuck {
				h.fake(t, "umount")
			}
			log, err := journal.Open(t.Context(), h)
			if err != nil {
				t.Fatal(err)
			}
			intent, err := log.Begin(t.Context(), initStep, "kubeadm init", nil)
			if err != nil {
				t.Fatal(err)
			}
			script := journal.Before{Type: journal.TypeCommand, Name: "kubeadm init", Commands: [][]string{{"sh", "-c", deletion}}}
			if err := intent.Keep(t.Context(), script); err != nil {
				t.Fatal(err)
			}
			m := &member{api: kube.NewClient(kubetest.Planes()), node: kubeadm.Node{ControlPlane: true}}
			if err := m.Undo(journal.With(t.Context(), intent), h); (err != nil) != tt.kept || err != nil && !strings.Contains(err.Error(), tt.at) {
				t.Errorf("rollback: %v", err)
			}
			if err := intent.Restore(t.Context()); (err != nil) != tt.kept {
				t.Errorf("rollback by the journal alone: %v", err)
			}
			if err := sh("test -s nfs/thesis"); err != nil {
				t.Error("reset has deleted what was in the volume")
			}
			if err := sh("test -d kubelet/pods"); (err == nil) != tt.kept {
				t.Errorf("the kubelet's directory: %v", err)
			}
		})
	}
}
