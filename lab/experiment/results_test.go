package main

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestInterruptedExperimentResumes(t *testing.T) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, done := t.TempDir(), trial{300 * time.Millisecond, 20, 2}
	r, err := openResults(dir, "deployment.yaml", "nginx")
	must(err)
	must(r.add(done, 10))
	must(r.add(trial{done.delay, done.count, 1}, 13))

	r, err = openResults(dir, "deployment.yaml", "nginx")
	must(err)
	if left, err := missing(r); err != nil || len(left) != 43 || slices.Contains(left, done) {
		t.Errorf("left: %v, %v", left, err)
	}
	must(r.report())
	if table, _ := os.ReadFile(r.file("table.md")); !strings.HasSuffix(string(table), "| 300ms | 20 | 2 | 11.5 | 10.0 to 13.0 | 37.4 |\n") {
		t.Errorf("table:\n%s", table)
	}
	if _, err := openResults(dir, "small-servers.yaml", "nginx"); err == nil {
		t.Error("runs of two manifests are mixed")
	}
}
