//go:build integration && linux

package maketest

import (
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

var row = regexp.MustCompile(`(?m)^(\S+) +(passed|FAILED|interrupted|not run) +(?:\d+m\d\ds|-)(.*)$`)

// table returns the rows of a result table without their durations.
func table(output string) []string {
	var rows []string
	for _, m := range row.FindAllStringSubmatch(output, -1) {
		rows = append(rows, m[1]+" "+m[2]+m[3])
	}
	return rows
}

const stubs = `
good: ; @echo good said $(WORD) timing=$${PLANETMESH_TIMING:-}.
bad: ; @echo bad said no; false
writes: ; echo measured >$(DOCS)/page.md
ignores-docs: ; echo measured >docs/page.md
interrupts: ; kill -INT $$RUNNER; false
mended: ; @echo mended ran; test -e $(HOME)/mended
mend: ; touch $(HOME)/mended
commit: ; git init -q && git add -A && git -c user.name=test -c user.email=test@example.org commit -qm change
`

// newClone returns a git repository whose Makefile also has the targets of stubs.
func newClone(t *testing.T) tree {
	t.Helper()
	tr := newTree(t)
	tr.write("Makefile", read(t, root, "Makefile")+stubs)
	// Tell the stubs the runner's process ID.
	tr.write(".ci/run-each", strings.Replace(read(t, root, ".ci/run-each"), "\n", "\nexport RUNNER=$$\n", 1))
	tr.mustMake("commit")
	return tr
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
			name: "budgets", args: []string{"SUITES=good good,WORD=timed", "TIMED_SUITES=good,WORD=timed"}, ok: true,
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

func TestTimingMeasuresAgainOnTheSameCommit(t *testing.T) {
	tr := newClone(t)
	for range 2 {
		out, ok := tr.make("timing", "SUITES=good", "LOGS=logs")
		if diff := cmp.Diff([]string{"good passed"}, table(out)); diff != "" || !ok {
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
	if diff := cmp.Diff(want, table(out)); diff != "" || ok {
		t.Errorf("success = %v, want false; table (-want +got):\n%s\n%s", ok, diff, out)
	}
	if links := read(t, tr.dir, "a/links"); links != "linked\n" {
		t.Errorf("package a was %q, want one link for both targets", links)
	}
}

func TestTestAllResumesOnTheSameRevisionOnly(t *testing.T) {
	tr := newClone(t)
	expect := func(when, want string, args ...string) {
		t.Helper()
		out, ok := tr.make(append(args, "test-all", "SUITES=good mended")...)
		if got := strings.Join(table(out), "; "); got != want || ok == strings.Contains(want, "FAILED") {
			t.Fatalf("%s: success = %v, table %q, want %q\n%s", when, ok, got, want, out)
		}
	}
	expect("first run", "good passed; mended FAILED")
	tr.mustMake("mend")
	expect("second run", "good passed  in an earlier run; mended passed  earlier failures: 1")
	expect("third run", "good passed  in an earlier run; mended passed  in an earlier run  earlier failures: 1")

	const bothRun = "good passed; mended passed"
	expect("another setting", bothRun, "SEEDS=1")
	expect("a variable that the Makefile does not list", bothRun, "WORD=yes")
	expect("a flag of Go", bothRun, "GOFLAGS=-run=NONE")
	tr.write("docs/page.md", "edited\n")
	expect("an edited file", bothRun)
	tr.write("new.go", "package main\n")
	expect("a new file", bothRun)
	tr.mustMake("commit")
	expect("a new commit", bothRun)
}
