package command

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/agekey"
)

// runOne runs one command under an empty root command.
func runOne(t *testing.T, cmd *cobra.Command, args ...string) (code int, problem string) {
	t.Helper()
	root := &cobra.Command{Use: "kubeinit"}
	root.AddCommand(cmd)
	var out, errs bytes.Buffer
	code = cli.Main(t.Context(), root, append([]string{cmd.Name()}, args...), cli.Std{In: strings.NewReader(""), Out: &out, Err: &errs, Env: []string{"HOME=" + t.TempDir()}})
	return code, errs.String()
}

func TestArgumentsAreCheckedBeforeLogin(t *testing.T) {
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "ssh"), []byte("#!/bin/sh\n: >\"$0.called\"\nexit 255\n"), 0o755); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", bin)
	file := "../model/inventory/testdata/reference.yaml"
	for _, tt := range []struct {
		cmd  func() *cobra.Command
		args []string
		want string
	}{
		{newKubeconfig, nil, "file"},
		{newKubeconfig, []string{"-f", file, "--ttl", "1m"}, "10m"},
		{newKubeconfig, []string{"-f", file, "--server", "https://x"}, "https://x"},
		{newInit, nil, "missing [USER@]ADDRESS"},
		{newInit, []string{"-f", file, "192.0.2.1"}, "exists already"},
		{newInit, []string{"192.0.2.1", "a b"}, "want [USER@]ADDRESS[:PORT]"},
		{newInit, []string{"192.0.2.1", "admin@192.0.2.1:22"}, "named twice"},
		{newInit, []string{"--name", "My Cluster", "192.0.2.1"}, "--name"},
		{newCerts, nil, "certs"},
		{newCerts, []string{"renew"}, "file"},
		{newCerts, []string{"renew", "-f", file, "node01"}, "node01"},
		{newEtcd, nil, "etcd"},
		{newEtcd, []string{"snapshot", "-f", file}, "out"},
		{newEtcd, []string{"restore", "-f", file}, "from"},
		{newEtcd, []string{"restore", "-f", file, "--from", file, "--dead", "node01"}, "node01"},
		{newEtcd, []string{"restore", "-f", file, "--from", file, "--dead", "master01,master02,master03"}, "none is left"},
	} {
		if code, problem := runOne(t, tt.cmd(), tt.args...); code != cli.ExitUsage || !strings.Contains(problem, tt.want) {
			t.Errorf("%q: exit code %d\n%s", tt.args, code, problem)
		}
		if os.Remove(filepath.Join(bin, "ssh.called")) == nil {
			t.Errorf("%q: kubeinit logs in before it checks its arguments", tt.args)
		}
	}
}

func TestBundleReplacesNoOtherFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "thesis")
	if err := os.WriteFile(file, []byte("only copy"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, problem := mustRun(t, cli.ExitUsage, "bundle", "create", "--version", "1.36.1", "--binaries", file+".missing", "--out", file); !strings.Contains(problem, "is not a bundle") {
		t.Error(problem)
	}
}

func TestRestoreRefusesBadFilesBeforeItConnects(t *testing.T) {
	dir := t.TempDir()
	key, plain := filepath.Join(dir, "key"), filepath.Join(dir, "plain.db")
	_, _, err := agekey.RecipientOf(key)
	if err := errors.Join(err, os.WriteFile(plain, []byte("a snapshot"), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct{ identity, want string }{
		{"", ".config/kubeinit/backup.key"}, {plain, "not an age identity file"}, {key, "etcd restore takes a plain etcd snapshot"},
	} {
		code, problem := runOne(t, newRestore(), "-f", "../model/inventory/testdata/reference.yaml", "--from", plain, "--identity", tt.identity)
		if code == 0 || !strings.Contains(problem, tt.want) {
			t.Errorf("exit code %d, want %q in\n%s", code, tt.want, problem)
		}
	}
}

func TestWrongSelectionIsExitCode2(t *testing.T) {
	file := unreachableInventory(t)
	for _, command := range []string{"plan", "apply", "upgrade"} {
		for _, flag := range []string{"--limit=nowhere", "--limit=", "--ignore=quorum-two-sites"} {
			mustRun(t, 2, command, "-f", file, flag)
		}
	}
}
