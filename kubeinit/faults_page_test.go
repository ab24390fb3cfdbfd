package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
)

// TestPageOfFaultsIsOfToday compares the page that the laboratory writes with what it
// injects now: a fault that was added, renamed or taken out wants a new run.
func TestPageOfFaultsIsOfToday(t *testing.T) {
	text, err := os.ReadFile("../docs/kubeinit-faults.md")
	if err != nil {
		t.Fatal(err)
	}
	begin, end := generated.Marks("make e2e-kube")
	_, table, _ := strings.Cut(string(text), begin)
	table, _, found := strings.Cut(table, end)
	if !found {
		t.Fatal("the page has no table")
	}
	files, err := filepath.Glob("faults_*_e2e_test.go")
	if err != nil {
		t.Fatal(err)
	}
	names := map[string]bool{}
	for _, name := range files {
		code, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile(`\{name: "([^"]+)",`).FindAllStringSubmatch(string(code), -1) {
			names[m[1]] = true
			if !strings.Contains(table, "\n| "+m[1]+" ") {
				t.Errorf("%s: %s is not in the table; KUBE_FAULTS=$PWD/docs/kubeinit-faults.md make e2e-kube", name, m[1])
			}
		}
	}
	for _, m := range regexp.MustCompile(`(?m)^\| ([^|(]+?) [|(]`).FindAllStringSubmatch(table, -1) {
		if !names[m[1]] && m[1] != "fault" {
			t.Errorf("the table has %s, which nobody injects any more", m[1])
		}
	}
	if len(names) < 50 {
		t.Errorf("%d faults", len(names))
	}
}
