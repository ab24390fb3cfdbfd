package command

import (
	"bytes"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
)

// runOne runs a command that stands alone.
func runOne(t *testing.T, cmd *cobra.Command, args ...string) (code int, problem string) {
	t.Helper()
	root := &cobra.Command{Use: "kubeinit"}
	root.AddCommand(cmd)
	var out, errs bytes.Buffer
	code = cli.Main(t.Context(), root, append([]string{cmd.Name()}, args...), cli.Std{In: strings.NewReader(""), Out: &out, Err: &errs, Env: []string{"HOME=" + t.TempDir()}})
	return code, errs.String()
}

func TestDayTwoWantsItsArguments(t *testing.T) {
	bin := t.TempDir()
	if err := os.WriteFile(filepath.Join(bin, "ssh"), []byte("#!/bin/sh\n: >\"$0.called\"\nexit 255\n"), 0o755); err != nil { //nolint:gosec // a program
		t.Fatal(err)
	}
	t.Setenv("PATH", bin)
	file := filepath.Join("..", "inventory", "testdata", "reference.yaml")
	for _, tt := range []struct {
		cmd  func() *cobra.Command
		args []string
		want string
	}{
		{newKubeconfig, nil, "file"},
		{newKubeconfig, []string{"-f", file, "--ttl", "1m"}, "10m"},
		{newKubeconfig, []string{"-f", file, "--server", "https://x"}, "https://x"},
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

func TestFilesAreReplacedAsAWhole(t *testing.T) {
	file := filepath.Join(t.TempDir(), "out")
	if err := os.WriteFile(file, []byte("old"), 0o644); err != nil { //nolint:gosec // that is what is tested
		t.Fatal(err)
	}
	half := errors.New("half")
	if err := replaceFile(file, 0o600, func(w io.Writer) error {
		_, err := io.WriteString(w, "ne")
		return errors.Join(err, half)
	}); !errors.Is(err, half) {
		t.Errorf("got %v", err)
	}
	if text, err := os.ReadFile(file); string(text) != "old" {
		t.Errorf("half of it: %q, %v", text, err)
	}
	if err := replaceFile(file, 0o600, func(w io.Writer) error {
		_, err := io.WriteString(w, "new")
		return err
	}); err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(file)
	if err != nil || info.Mode() != 0o600 {
		t.Errorf("mode %v, %v", info.Mode(), err)
	}
	if all, err := os.ReadDir(filepath.Dir(file)); len(all) != 1 {
		t.Errorf("%d files, %v", len(all), err)
	}
}
