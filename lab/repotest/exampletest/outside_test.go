//go:build integration && linux

package exampletest

import (
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

// Each example becomes a module of its own that depends on this one, so the compiler refuses internal imports. In one
// workspace with this module, and with make build's flags, the library is not compiled again. A workspace loads the
// whole module graph, so go may download go.mod files that a build of this module alone does not need.
func TestGoExamplesWorkOutsideTheModule(t *testing.T) {
	source, err := filepath.Abs(root)
	must(t, err)
	files, err := fs.Glob(examples, "*/*.go")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no Go example: %v", err)
	}
	for i := range files {
		files[i] = path.Dir(files[i])
	}
	dir, version := t.TempDir(), regexp.MustCompile(`(?m)^go .*\n`).FindString(read(t, "go.mod"))
	work, args := version+"use \""+source+"\"\n", []string{"test", "-trimpath", "-gcflags=all=-dwarf=false", "-vet=off", "-ldflags=-s"}
	for _, name := range slices.Compact(files) {
		if _, err := fs.Stat(examples, name+"/go.mod"); err == nil { // it is outside this module already, and has its own suite
			continue
		}
		must(t, os.CopyFS(filepath.Join(dir, name), os.DirFS(filepath.Join(root, "examples", name))))
		must(t, os.WriteFile(filepath.Join(dir, name, "go.mod"), []byte("module example.org/"+name+"\n"+version), 0o644))
		work, args = work+"use ./"+name+"\n", append(args, "./"+name+"/...")
	}
	must(t, os.WriteFile(filepath.Join(dir, "go.work"), []byte(work), 0o644))
	cmd := exec.CommandContext(t.Context(), "go", args...)
	cmd.Dir = dir
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "GOFLAGS=", "GOWORK="+filepath.Join(dir, "go.work"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("go test in a copy: %v\n%s", err, out)
	}
}
