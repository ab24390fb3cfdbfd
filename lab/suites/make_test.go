//go:build integration && linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/testsupport/exectest"
)

// A tree is a copy of the build files in a temporary directory, with a docs directory of one page and with this program.
type tree struct {
	t    *testing.T
	dir  string
	home string
}

// buildProgram links this program once for all tests, and returns the content of its file.
var buildProgram = sync.OnceValues(func() (string, error) {
	dir, err := os.MkdirTemp("", "suites")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	file := filepath.Join(dir, "suites")
	if out, err := exec.Command("go", "build", "-buildvcs=false", "-o", file, ".").CombinedOutput(); err != nil {
		return "", fmt.Errorf("go build: %w\n%s", err, out)
	}
	program, err := os.ReadFile(file)
	return string(program), err
})

func newTree(t *testing.T) tree {
	t.Helper()
	tr := tree{t, t.TempDir(), t.TempDir()}
	for _, name := range []string{"Makefile", tableFile, ".ci/fuzz", ".ci/run", ".gitignore"} {
		tr.write(name, read(t, root, name))
	}
	tr.write("docs/page.md", "published\n")
	tr.write(".ci/deps", "#!/bin/sh\n")
	tr.write("stubs/go", "#!/bin/sh\ncase $2 in GOOS) echo linux ;; GOARCH) echo amd64 ;; esac\n")
	program, err := buildProgram()
	if err != nil {
		t.Fatal(err)
	}
	tr.write("bin/tools/suites", program)
	return tr
}

func (tr tree) write(name, text string) {
	tr.t.Helper()
	path := filepath.Join(tr.dir, name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		tr.t.Fatal(err)
	}
	if err := exectest.WriteFile(path, []byte(text), 0o755); err != nil {
		tr.t.Fatal(err)
	}
}

// run runs a program in a process group of its own, without the variables of the make that may be running this test.
// Programs in stubs/ come first.
func (tr tree) run(program string, args ...string) (output string, ok bool) {
	cmd := exec.CommandContext(tr.t.Context(), program, args...)
	cmd.Dir = tr.dir
	cmd.Env = []string{"PATH=" + filepath.Join(tr.dir, "stubs") + ":" + os.Getenv("PATH"), "HOME=" + tr.home, "TMPDIR=" + tr.home}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	out, err := cmd.CombinedOutput()
	return string(out), err == nil
}

func (tr tree) make(args ...string) (output string, ok bool) { return tr.run("make", args...) }

func (tr tree) mustMake(args ...string) string {
	tr.t.Helper()
	out, ok := tr.make(args...)
	if !ok {
		tr.t.Fatalf("make %s failed:\n%s", strings.Join(args, " "), out)
	}
	return out
}

var row = regexp.MustCompile(`(?m)^(\S+) +(passed|FAILED|interrupted|not run) +(?:\d+m\d\ds|-)(.*)$`)

// rows returns the rows of a result table without their durations.
func rows(output string) []string {
	var list []string
	for _, m := range row.FindAllStringSubmatch(output, -1) {
		list = append(list, m[1]+" "+m[2]+m[3])
	}
	return list
}

const stubTable = `
everything: go.mod
suites:
  - {name: good, tier: always, help: h, about: a, run: 'echo good said ${WORD:-} timing=${PLANETMESH_TIMING:-}. flags=$#'}
  - {name: slow, tier: ci, help: h, about: b, run: 'echo slow tests $CHANGED_PACKAGES.; test ! -e $HOME/broken', privileged: true}
  - {name: "good,WORD=timed", tier: heavy, about: c, timed: true}
  - {name: bad, tier: manual, help: h, run: "echo bad said no\nfalse\necho bad went on"}
  - {name: writes, tier: manual, help: h, run: echo measured >$DOCS/page.md}
  - {name: ignores-docs, tier: manual, help: h, run: echo measured >docs/page.md}
  - {name: interrupts, tier: manual, help: h, run: kill -INT 0}
  - {name: mended, tier: manual, help: h, run: test -e $HOME/mended}
  - {name: mend, tier: manual, help: h, run: touch $HOME/mended}
  - name: commit
    tier: manual
    help: h
    run: git init -q && git add -A && git -c user.name=test -c user.email=test@example.org commit -qm change
`

// newClone returns a git repository with the suites of stubTable. Package c imports package b.
func newClone(t *testing.T) tree {
	t.Helper()
	tr := newTree(t)
	tr.write(tableFile, stubTable)
	tr.write("a/a.go", "package a\n")
	tr.write("b/b.go", "package b\n")
	tr.write("c/c.go", "package c\nimport _ \""+importPrefix+"b\"\n")
	tr.mustMake("commit")
	return tr
}

func TestEachSuiteIsATarget(t *testing.T) {
	tr := newClone(t)
	for _, args := range [][]string{{"good", "WORD=yes"}, {"suite", "NAME=good", "WORD=yes"}, {"suite", "NAME=good,WORD=yes"}} {
		if out := tr.mustMake(append(args, "TESTFLAGS=-run 'a b'")...); out != "good said yes timing=. flags=2\n" {
			t.Errorf("make %s printed %q", args, out)
		}
	}
	for args, want := range map[string]string{"bad": "bad said no\nsuites: bad failed", "docs": "make help-all", "suite": "NAME=demo"} {
		if out, ok := tr.make(args); ok || !strings.Contains(out, want) {
			t.Errorf("make %s: success = %v, want a failure with %q:\n%s", args, ok, want, out)
		}
	}
}

func TestFirstCommandsDoLittle(t *testing.T) {
	tr := newTree(t)
	if extra := regexp.MustCompile(`.*(\.ci/|bin/|-race|-tags|-count|GOARCH).*`).FindString(tr.mustMake("-n", "test")); extra != "" {
		t.Errorf("make test should be a plain, cached go test, but runs: %s", extra)
	}
	if demo, _ := realTable(t).find("demo"); demo.Builds != "bin/meshd" || !strings.Contains(demo.Run, "-meshd bin/meshd") {
		t.Errorf("make demo should build only meshd, and use that meshd: %+v", demo)
	}
	if help := tr.mustMake("help"); strings.Count(help, "\n") > 25 || !strings.Contains(help, "make help-all") {
		t.Errorf("make help should fit a screen, and name make help-all:\n%s", help)
	}
}

func TestEveryCommandIsValidBash(t *testing.T) {
	table := realTable(t)
	for _, s := range table.Suites {
		args := slices.Insert(table.step(s).args, 1, "-n")
		if out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput(); err != nil {
			t.Errorf("%s: %v\n%s", s.Name, err, out)
		}
	}
}

func TestCIAddsTheSuitesThatAreAboutTheChange(t *testing.T) {
	tr := newClone(t)
	expect := func(when, want, output string) {
		t.Helper()
		out, ok := tr.run(".ci/run")
		got := strings.Join(slices.Sorted(slices.Values(rows(out))), "; ")
		if got != want || ok == strings.Contains(want, "FAILED") || !strings.Contains(out, output) {
			t.Fatalf("%s: success = %v, table %q, want %q and the output %q\n%s", when, ok, got, want, output, out)
		}
	}
	const few, all = "good passed; prepare passed", "good passed; prepare passed; slow passed"
	expect("no commit has passed", all, "slow tests .")
	expect("no change", few, "good said")
	tr.write("a/a.go", "package a // edited\n")
	expect("an edit of another package", few, "")
	tr.write("b/testdata/new.txt", "")
	expect("a new file", all, "slow tests ./a ./b.")
	expect("the uncommitted file again", all, "")

	tr.mustMake("commit")
	broken := filepath.Join(tr.home, "broken")
	if err := os.WriteFile(broken, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	expect("a commit that fails", "good passed; prepare passed; slow FAILED", "")
	tr.mustMake("check")
	tr.mustMake("ci", "CHANGED=yes", "SINCE=HEAD")
	if err := os.Remove(broken); err != nil {
		t.Fatal(err)
	}
	expect("that commit, after narrower runs have passed", all, "")
	expect("that commit, after it has passed", few, "")
	tr.write("go.mod", "")
	expect("a file that affects everything", all, "slow tests ./....")
}

func TestInterruptedCIHasNotPassed(t *testing.T) {
	tr := newClone(t)
	tr.write(tableFile, strings.Replace(stubTable, "interrupts, tier: manual", "interrupts, about: a, tier: always", 1))
	if out, ok := tr.run(".ci/run"); ok || !strings.Contains(out, "ci: failed") || !slices.Contains(rows(out), "interrupts interrupted") {
		t.Errorf("success = %v:\n%s", ok, out)
	}
}

func TestCIInACloneOnANewMachine(t *testing.T) {
	origin := newClone(t)
	tr := tree{t, t.TempDir(), t.TempDir()}
	if out, ok := tr.run("git", "clone", "-q", origin.dir, "."); !ok {
		t.Fatal(out)
	}
	tr.write("bin/tools/suites", read(t, origin.dir, "bin/tools/suites"))
	tr.write("a/a.go", "package a // edited\n")
	if out, ok := tr.run(".ci/run"); !ok || slices.Contains(rows(out), "slow passed") {
		t.Errorf("after an edit, only the difference from the upstream branch counts:\n%s", out)
	}
	tr.write("a/a.go", "package a\n")
	if out, ok := tr.run(".ci/run"); !ok || !slices.Contains(rows(out), "slow passed") {
		t.Errorf("without an edit, every suite must run:\n%s", out)
	}
}

func TestTestAllSinceRunsWhatTheChangeCanAffect(t *testing.T) {
	tr := newClone(t)
	if out := tr.mustMake("test-all", "SINCE=HEAD"); !strings.Contains(out, "affects none") {
		t.Errorf("without a change:\n%s", out)
	}
	tr.write("b/b.go", "package b // edited\n")
	tr.mustMake("commit")
	if got := tr.mustMake("suites", "SINCE=HEAD~"); got != "slow\ngood,WORD=timed\n" {
		t.Errorf("after a change of package b, make suites lists:\n%s", got)
	}
	if out, ok := tr.make("test-all", "SINCE=misspelt"); ok || !strings.Contains(out, "is no commit") {
		t.Errorf("with an unknown commit: success = %v\n%s", ok, out)
	}
}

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
			want: []string{"good passed", "good,WORD=yes passed", "writes passed"},
			logs: map[string]string{"good,WORD=yes.log": "good said yes", "docs/page.md": "measured"},
		},
		{
			name: "goes on after a failure", args: []string{"SUITES=bad misspelt docs good"},
			want: []string{"bad FAILED", "misspelt FAILED", "docs FAILED", "good passed"},
			logs: map[string]string{"bad.log": "bad said no"},
		},
		{
			name: "skip", args: []string{"SUITES=bad good writes,WORD=yes", "SKIP=b% writes"}, ok: true,
			want: []string{"good passed"},
		},
		{
			name: "budgets", args: []string{"SUITES=good good,WORD=timed"}, ok: true,
			want: []string{"good passed", "good,WORD=timed passed"},
			logs: map[string]string{"good.log": "timing=.", "good,WORD=timed.log": "timing=1."},
		},
		{name: "errors are ignored", args: []string{"-i", "SUITES=bad"}, ok: true},
		{name: "nothing left to run", args: []string{"SUITES=good", "SKIP=good"}},
		{
			name: "a suite rewrites docs", args: []string{"SUITES=ignores-docs"},
			want: []string{"ignores-docs FAILED"},
			logs: map[string]string{"ignores-docs.log": "docs/page.md"},
		},
		{
			name: "interrupt", args: []string{"SUITES=good interrupts bad"},
			want: []string{"good passed", "interrupts interrupted", "bad not run"},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			tr := newClone(t)
			out, ok := tr.make(append(tt.args, "test-all", "LOGS=logs")...)
			if diff := cmp.Diff(tt.want, rows(out)); diff != "" || ok != tt.ok {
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

// Ctrl-C can end a command before this program has handled its own signal, and the command can have any exit status.
// The command of this test therefore signals only the children of the program.
func TestInterruptEndsTheRunWhateverTheExitStatusIs(t *testing.T) {
	for _, signal := range []string{"INT", "TERM", "HUP"} {
		for _, status := range []string{"0", "2"} {
			t.Run(signal+"/"+status, func(t *testing.T) {
				tr := newTree(t)
				tr.write("list", fmt.Sprintf("first trap '' %[1]s; pkill -%[1]s -P $PPID; exit %[2]s\nsecond true\n", signal, status))
				out, ok := tr.run("sh", "-c", "bin/tools/suites each logs <list")
				if diff := cmp.Diff([]string{"first interrupted", "second not run"}, rows(out)); diff != "" || ok {
					t.Errorf("success = %v, want false; table (-want +got):\n%s\n%s", ok, diff, out)
				}
			})
		}
	}
}

func TestTimingMeasuresAgainOnTheSameCommit(t *testing.T) {
	tr := newClone(t)
	for range 2 {
		out, ok := tr.make("timing", "SUITES=good", "LOGS=logs")
		if diff := cmp.Diff([]string{"good passed"}, rows(out)); diff != "" || !ok {
			t.Fatalf("success = %v; table (-want +got):\n%s\n%s", ok, diff, out)
		}
	}
}

func TestFuzzGoesOnAfterAFailure(t *testing.T) {
	tr := newTree(t)
	tr.write("a/a_test.go", "func FuzzBad(\nfunc FuzzGood(\n")
	tr.write("b/b_test.go", "func FuzzBadToo(\n")
	tr.write("stubs/go", "#!/bin/bash\n[[ $1 != test ]] || { echo linked >>links && cp ../stubs/fuzzer \"${!#}\"; }\n")
	tr.write("stubs/fuzzer", "#!/bin/bash\n[[ $* == *'-test.fuzz ^FuzzGood$ -test.fuzztime 3s'* ]]\n")
	out, ok := tr.make("fuzz", "FUZZTIME=3s")
	want := []string{"a/FuzzBad FAILED", "a/FuzzGood passed", "b/FuzzBadToo FAILED"}
	if diff := cmp.Diff(want, rows(out)); diff != "" || ok {
		t.Errorf("success = %v, want false; table (-want +got):\n%s\n%s", ok, diff, out)
	}
	if links := read(t, tr.dir, "a/links"); links != "linked\n" {
		t.Errorf("package a was %q, want one link for both targets", links)
	}
	var parts []string
	for _, part := range []string{"2/2", "1/2"} {
		out, _ := tr.make("fuzz", "FUZZTIME=3s", "FUZZPART="+part)
		parts = append(parts, rows(out)...)
	}
	if !slices.Equal(parts, []string{want[1], want[0], want[2]}) {
		t.Errorf("two parts ran %q, want each target once", parts)
	}
}

func TestTestAllResumesOnTheSameRevisionOnly(t *testing.T) {
	tr := newClone(t)
	expect := func(when, want string, args ...string) {
		t.Helper()
		out, ok := tr.make(append(args, "test-all", "SUITES=good mended")...)
		if got := strings.Join(rows(out), "; "); got != want || ok == strings.Contains(want, "FAILED") {
			t.Fatalf("%s: success = %v, table %q, want %q\n%s", when, ok, got, want, out)
		}
	}
	expect("first run", "good passed; mended FAILED")
	tr.mustMake("mend")
	expect("second run", "good passed  in an earlier run; mended passed  earlier failures: 1")
	expect("third run", "good passed  in an earlier run; mended passed  in an earlier run  earlier failures: 1")

	const bothRun = "good passed; mended passed"
	expect("another setting", bothRun, "SEEDS=1")
	expect("a variable that the table does not read", bothRun, "OTHER=yes")
	expect("a flag of Go", bothRun, "GOFLAGS=-run=NONE")
	tr.write("docs/page.md", "edited\n")
	expect("an edited file", bothRun)
	tr.write("new.go", "package main\n")
	expect("a new file", bothRun)
	tr.mustMake("commit")
	expect("a new commit", bothRun)
}

func TestOnlyNewLongLinesFail(t *testing.T) {
	const script = ".ci/long-lines"
	const commit = "git init -q && git add . && git -c user.name=test -c user.email=test@example.com commit -q -m test"
	line := func(letter string, columns int) string { return strings.Repeat(letter, columns) + "\n" }
	// check runs a command and then the script. An empty finding means that the script must pass.
	check := func(tr tree, command, finding string) {
		t.Helper()
		out, ok := tr.run("sh", "-c", command+" && "+script)
		if ok != (finding == "") || !strings.Contains(out, finding) {
			t.Errorf("after %q: passed is %v, want the finding %q:\n%s", command, ok, finding, out)
		}
	}
	origin := tree{t, t.TempDir(), t.TempDir()}
	origin.write(script, read(t, root, script))
	origin.write("old.go", line("a", 150))
	check(origin, "true", "") // as in a source archive
	check(origin, commit, "")
	origin.write("moved.go", "\t"+line("a", 150)+line("µ", 140))
	check(origin, "true", "")
	origin.write("new.go", line("b", 141))
	check(origin, "true", "new.go:1: the line has 141 columns")
	check(origin, commit, "new.go:1:")

	shallow := tree{t, t.TempDir(), t.TempDir()}
	check(shallow, "git clone -q --depth 1 file://"+origin.dir+" .", "")
	shallow.write("old.go", line("c", 141))
	check(shallow, "true", "old.go:1:")
}
