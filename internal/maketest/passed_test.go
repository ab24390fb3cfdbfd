//go:build linux && integration

package maketest

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestProgramIsLeftOutOnlyAfterItPassedWithTheSameInputs(t *testing.T) {
	tr := newTree(t)
	tr.write(".gitignore", "/bin/\n")
	tr.write(".ci/netadmin", "#!/bin/sh\nexec \"$@\"\n")
	tr.write("stubs/dpkg-query", "#!/bin/sh\ncat bin/packages\n")
	tr.write("bin/packages", "openvpn 2.6")
	tr.write("bin/meshd", "first build")
	if out, err := exec.CommandContext(t.Context(), "git", "init", tr.dir).CombinedOutput(); err != nil {
		t.Fatalf("git init: %v\n%s", err, out)
	}

	const program = "#!/bin/sh\necho the program ran\n"
	steps := []struct {
		name               string
		file, text         string      // written before the step
		mode               os.FileMode // of that file; 0 leaves the mode
		variable, argument string
		runs, fails        bool
	}{
		{name: "first run", file: "bin/test", text: program, runs: true},
		{name: "no change"},
		{name: "a Go file outside the program", file: "other/other.go"},
		{name: "a meshd that the program does not use", file: "bin/meshd", text: "second build"},
		{name: "a page", file: "docs/page.md", runs: true},
		{name: "Go test data", file: "other/testdata/input.go", runs: true},
		{name: "an installed package", file: "bin/packages", text: "openvpn 2.7", runs: true},
		{name: "a program without a package", file: "stubs/openvpn", runs: true},
		{name: "the mode of a file", file: "docs/page.md", mode: 0o600, runs: true},
		{name: "a variable", variable: "DATAPATH=kernel", runs: true},
		{name: "an argument", argument: "-test.short", runs: true},
		{name: "no directory of results", variable: "PASSED_TESTS=", runs: true},
		{name: "another program", file: "bin/test", text: program + ": $MESHD\n", runs: true},
		{name: "that program again"},
		{name: "the meshd of that program", file: "bin/meshd", text: "third build", runs: true},
		{name: "a program that calls go", file: "bin/test", text: program + "go build\n", runs: true},
		{name: "the program that calls go again", runs: true},
		{name: "a failure", file: "bin/test", text: program + "exit 1\n", runs: true, fails: true},
		{name: "the failure again", runs: true, fails: true},
	}
	for _, step := range steps {
		if step.file != "" {
			tr.write(step.file, step.text)
		}
		if step.mode != 0 {
			if err := os.Chmod(filepath.Join(tr.dir, step.file), step.mode); err != nil {
				t.Fatal(err)
			}
		}
		cmd := exec.CommandContext(t.Context(), filepath.Join(tr.dir, ".ci/unless-passed"), "bin/test", step.argument)
		cmd.Dir = tr.dir
		cmd.Env = []string{"PATH=" + filepath.Join(tr.dir, "stubs") + ":" + os.Getenv("PATH"), "PASSED_TESTS=" + tr.home, "MESHD=bin/meshd"}
		if step.variable != "" {
			cmd.Env = append(cmd.Env, step.variable)
		}
		out, err := cmd.CombinedOutput()
		ran := strings.Contains(string(out), "the program ran")
		if ran != step.runs || (err != nil) != step.fails {
			t.Errorf("%s: ran = %v with the error %v, want %v\n%s", step.name, ran, err, step.runs, out)
		}
	}
}
