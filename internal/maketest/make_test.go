//go:build linux

package maketest

import (
	"go/build/constraint"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

const root = "../.."

// A tree is a copy of the build files in a temporary directory, with a docs directory of one page.
type tree struct {
	t   *testing.T
	dir string
}

func newTree(t *testing.T) tree {
	t.Helper()
	tr := tree{t, t.TempDir()}
	if err := os.CopyFS(filepath.Join(tr.dir, ".ci"), os.DirFS(filepath.Join(root, ".ci"))); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"Makefile", "internal/lab/measurements.mk", "internal/tools/go.mod", "internal/tools/go.sum"} {
		tr.write(name, read(t, root, name))
	}
	tr.write("docs/page.md", "published\n")
	return tr
}

func read(t *testing.T, path ...string) string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(path...))
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func (tr tree) write(name, text string) {
	tr.t.Helper()
	path := filepath.Join(tr.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		tr.t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o755); err != nil {
		tr.t.Fatal(err)
	}
}

// make runs make without the variables of the make that may be running this test. Programs in stubs/ come first.
func (tr tree) make(args ...string) (output string, ok bool) {
	cmd := exec.CommandContext(tr.t.Context(), "make", args...)
	cmd.Dir = tr.dir
	cmd.Env = []string{"PATH=" + filepath.Join(tr.dir, "stubs") + ":" + os.Getenv("PATH"), "TMPDIR=" + tr.dir}
	out, err := cmd.CombinedOutput()
	return string(out), err == nil
}

func (tr tree) mustMake(args ...string) string {
	tr.t.Helper()
	out, ok := tr.make(args...)
	if !ok {
		tr.t.Fatalf("make %s failed:\n%s", strings.Join(args, " "), out)
	}
	return out
}

var row = regexp.MustCompile(`(?m)^(\S+) +(passed|FAILED|interrupted|not run) +(?:\d+m\d\ds|-)$`)

// table returns the rows of a result table without their durations.
func table(output string) []string {
	var rows []string
	for _, m := range row.FindAllStringSubmatch(output, -1) {
		rows = append(rows, m[1]+" "+m[2])
	}
	return rows
}

const stubs = `
good: ; @echo good said $(WORD)
bad: ; @echo bad said no; false
writes: ; echo measured >$(DOCS)/page.md
ignores-docs: ; echo measured >docs/page.md
interrupts: ; kill -INT $$RUNNER; false
`

func TestTestAllReportsEverySuite(t *testing.T) {
	tests := []struct {
		name string
		args []string
		want []string
		ok   bool
		logs map[string]string // what files in LOGS contain
	}{
		{
			name: "all pass", args: []string{"SUITES=good good,WORD=yes writes"}, ok: true,
			want: []string{"good passed", "good,WORD=yes passed", "writes passed", "docs-unchanged passed"},
			logs: map[string]string{"good,WORD=yes.log": "good said yes", "docs/page.md": "measured"},
		},
		{
			name: "goes on after a failure", args: []string{"SUITES=bad misspelt good"},
			want: []string{"bad FAILED", "misspelt FAILED", "good passed", "docs-unchanged passed"},
			logs: map[string]string{"bad.log": "bad said no"},
		},
		{
			name: "skip", args: []string{"SUITES=bad good", "SKIP=b%"}, ok: true,
			want: []string{"good passed", "docs-unchanged passed"},
		},
		{name: "nothing left to run", args: []string{"SUITES=good", "SKIP=good"}},
		{
			name: "a suite rewrites docs", args: []string{"SUITES=ignores-docs"},
			want: []string{"ignores-docs passed", "docs-unchanged FAILED"},
			logs: map[string]string{"docs-unchanged.log": "docs/page.md"},
		},
		{
			name: "interrupt", args: []string{"SUITES=good interrupts bad"},
			want: []string{"good passed", "interrupts interrupted", "bad not run", "docs-unchanged not run"},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			tr := newTree(t)
			tr.write("Makefile", read(t, root, "Makefile")+stubs)
			// Tell the stubs the runner's process ID.
			tr.write(".ci/run-each", strings.Replace(read(t, root, ".ci/run-each"), "\n", "\nexport RUNNER=$$\n", 1))
			out, ok := tr.make(append(tt.args, "test-all", "LOGS=logs")...)
			if diff := cmp.Diff(tt.want, table(out)); diff != "" || ok != tt.ok {
				t.Errorf("success = %v, want %v; table (-want +got):\n%s\n%s", ok, tt.ok, diff, out)
			}
			for name, want := range tt.logs {
				if got := read(t, tr.dir, "logs", name); !strings.Contains(got, want) {
					t.Errorf("%s = %q, want %q in it", name, got, want)
				}
			}
		})
	}
}

func TestFuzzGoesOnAfterAFailure(t *testing.T) {
	tr := newTree(t)
	tr.write("a/a_test.go", "func FuzzBad(\nfunc FuzzGood(\n")
	tr.write("b/b_test.go", "func FuzzBadToo(\n")
	tr.write("stubs/go", "#!/bin/sh\n[ \"$*\" = '-C ./a test -run ^$ -fuzz ^FuzzGood$ -fuzztime 3s' ]\n")
	out, ok := tr.make("fuzz", "FUZZTIME=3s")
	want := []string{"a/FuzzBad FAILED", "a/FuzzGood passed", "b/FuzzBadToo FAILED"}
	if diff := cmp.Diff(want, table(out)); diff != "" || ok {
		t.Errorf("success = %v, want false; table (-want +got):\n%s\n%s", ok, diff, out)
	}
}

// groups returns the targets under each heading of make help.
func (tr tree) groups() map[string][]string {
	groups, heading := make(map[string][]string), ""
	for line := range strings.Lines(tr.mustMake("help")) {
		if rest, ok := strings.CutPrefix(line, "  make "); ok {
			groups[heading] = append(groups[heading], strings.Fields(rest)[0])
		} else {
			heading = strings.TrimSpace(line)
		}
	}
	return groups
}

// commands returns what a suite would run. The stub makes sure that it runs nothing, for make -n does execute the
// lines that mention $(MAKE).
func (tr tree) commands(suite string) string {
	tr.write(".ci/beside", "#!/bin/sh\nfor c; do eval \"$c\" || exit; done\n")
	return tr.mustMake(append([]string{"-n", "DOCS=/copy"}, strings.Split(suite, ",")...)...)
}

func TestTestAllLeavesNothingOut(t *testing.T) {
	tr := newTree(t)
	suites := strings.Fields(tr.mustMake("suites"))
	var all strings.Builder
	for _, suite := range suites {
		all.WriteString(tr.commands(suite))
	}
	commands, ci := all.String(), tr.commands("test")

	groups := tr.groups()
	for _, heading := range []string{"Demos", "Heavy suites (not in CI)", "Parts of make test"} {
		if len(groups[heading]) == 0 {
			t.Errorf("make help has no group %q", heading)
		}
	}
	for heading, targets := range groups {
		for _, target := range targets {
			switch {
			case heading == "Build", heading == "Test", strings.HasPrefix(heading, "Measurements"):
				if regexp.MustCompile(`^(demo|e2e|soak|fuzz)`).MatchString(target) {
					t.Errorf("%s is in the group %q, which make test-all does not run", target, heading)
				}
			case heading == "Parts of make test":
				for line := range strings.Lines(tr.commands(target)) {
					if !strings.Contains(ci, line) {
						t.Errorf("make test does not run this line of %s: %s", target, line)
					}
				}
			case !slices.Contains(suites, target):
				t.Errorf("%s is missing from SUITES in the Makefile", target)
			}
		}
	}

	programs, err := filepath.Glob(filepath.Join(root, "internal/lab/demo/*/main.go"))
	if err != nil || len(programs) == 0 {
		t.Fatalf("found no demo: %v", err)
	}
	for _, program := range programs {
		if dir := strings.TrimPrefix(filepath.Dir(program), root); !strings.Contains(commands, "go run ."+dir) {
			t.Errorf("no suite runs .%s", dir)
		}
	}
	commands += read(t, root, ".ci/kernel")
	for tag, file := range testTags(t) {
		if !regexp.MustCompile(`(-tags|\.ci/tagged) ('[a-z ]*)?` + tag + `\b`).MatchString(commands) {
			t.Errorf("no suite runs the tests with the build tag %s, such as %s", tag, file)
		}
	}
	if line := regexp.MustCompile(`.*\bdocs/.*`).FindString(commands); line != "" {
		t.Errorf("a suite names docs/ instead of $(DOCS): %s", line)
	}
}

// testTags returns the build tags that select tests, each with one of its files.
func testTags(t *testing.T) map[string]string {
	t.Helper()
	platform := []string{"linux", "unix", "darwin", "windows", "amd64", "arm64", "race", "cgo"}
	tags := make(map[string]string)
	err := filepath.WalkDir(root, func(name string, _ fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case filepath.Base(name) == ".git":
			return filepath.SkipDir
		case !strings.HasSuffix(name, "_test.go"):
			return nil
		}
		if line, _, _ := strings.Cut(read(t, name), "\n"); constraint.IsGoBuild(line) {
			for _, tag := range regexp.MustCompile(`\w+`).FindAllString(strings.TrimPrefix(line, "//go:build"), -1) {
				if !slices.Contains(platform, tag) {
					tags[tag] = name
				}
			}
		}
		return nil
	})
	if err != nil || tags["integration"] == "" {
		t.Fatalf("build tags %v: %v", tags, err)
	}
	return tags
}

// Scripts of users call the targets of earlier releases.
func TestReleasedTargetsStay(t *testing.T) {
	var targets []string
	for _, group := range newTree(t).groups() {
		targets = append(targets, group...)
	}
	for target := range strings.FieldsSeq(read(t, "testdata/released.txt")) {
		if !slices.Contains(targets, target) {
			t.Errorf("make help does not list the released target %s", target)
		}
	}
}
