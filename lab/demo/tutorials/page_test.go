//go:build linux

package main

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestPageHasCommandsOutputAndFiles(t *testing.T) {
	got, err := parsePage("p.md", "Run:\n\n    a$ one\n    …\n    first\n\n    second\n    b$ two\n\nSave `x.yaml`:\n\n```yaml\nkey:\n    a$ value\n```\n")
	want := []step{
		{where: "p.md:3", prompt: "a", command: "one", output: []string{"first", "second"}},
		{where: "p.md:8", prompt: "b", command: "two"},
		{where: "p.md:12", file: "x.yaml", content: "key:\n    a$ value\n"},
	}
	if diff := cmp.Diff(want, got, cmp.AllowUnexported(step{})); err != nil || diff != "" {
		t.Errorf("error %v, steps (-want +got):\n%s", err, diff)
	}
}

func TestCodeThatWouldNotRunIsRefused(t *testing.T) {
	for page, want := range map[string]string{
		"    a$ one\n\nThen:\n\n    two\n": "p.md:5: the command lacks a prompt",
		"```sh\none\n```\n":                "p.md:1: want a YAML block",
		"```yaml\nkey: 1\n```\n":           "p.md:1: want a YAML block",
		"Only text.\n":                     "p.md has no command",
	} {
		if _, err := parsePage("p.md", page); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("page %q: got %v, want %s", page, err, want)
		}
	}
}

func TestOutputMayDifferOnlyInWordsWithDigits(t *testing.T) {
	s := step{output: []string{"zurich  gw-zurich  up  1s  0.39ms"}}
	for printed, matches := range map[string]bool{
		"SITE\nzurich gw-zurich up 20s 12ms direct\n": true,
		"zurich gw-zurich known 1s 0.39ms\n":          false,
		"zurich gw-zurich\nup\n":                      false,
	} {
		if missing := s.missing(printed); (len(missing) == 0) != matches {
			t.Errorf("output %q: missing %q, want a match: %v", printed, missing, matches)
		}
	}
}

// This test fails at once if an edit of a tutorial would break the suite before its first command.
func TestLaboratoryCanFollowThePages(t *testing.T) {
	t.Chdir("../../..")
	if _, err := localSteps(); err != nil {
		t.Error(err)
	}
	if _, err := meshSteps(); err != nil {
		t.Error(err)
	}
	if err := twoSites().Validate(); err != nil {
		t.Error(err)
	}
	steps, err := clusterSteps("1.34")
	if err != nil {
		t.Fatal(err)
	}
	files := make(map[string]string)
	for _, s := range steps {
		if strings.Contains(s.command, "sudo") || strings.Contains(s.command, "https://github.com") {
			t.Errorf("%s: %q would leave the laboratory", s.where, s.command)
		}
		files[s.file] = addKeys(files[s.file], s.content)
	}
	for _, key := range []string{"\n  testbed: true\n", "\n  allowCgroupV1: true\n"} {
		if !strings.Contains(files["cluster.yaml"], key) {
			t.Errorf("the last inventory lacks %q:\n%s", key, files["cluster.yaml"])
		}
	}
	if err := adapt(steps, []replacement{{"no such text", ""}}); err == nil {
		t.Error("a replacement that matches nothing is accepted")
	}
}
