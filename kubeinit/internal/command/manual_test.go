package command

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/lab/generated"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
)

// TestRecordOfInjectedFaultsIsCurrent compares the page that the laboratory writes with what it
// injects now: a fault that was added, renamed or taken out wants a new run.
func TestRecordOfInjectedFaultsIsCurrent(t *testing.T) {
	text, err := os.ReadFile("../e2etest/testdata/injected-faults.md")
	if err != nil {
		t.Fatal(err)
	}
	begin, end := generated.Marks("make e2e-kube")
	_, table, _ := strings.Cut(string(text), begin)
	table, _, found := strings.Cut(table, end)
	if !found {
		t.Fatal("the page has no table")
	}
	files, err := filepath.Glob("../e2etest/faults_*_e2e_test.go")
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
				t.Errorf("%s: %s is not in the table; run make e2e-kube", name, m[1])
			}
		}
	}
	for _, m := range regexp.MustCompile(`(?m)^\| ([^|(]+?) [|(]`).FindAllStringSubmatch(table, -1) {
		if !names[m[1]] && m[1] != "fault" {
			t.Errorf("the table has %s, which no test injects any more", m[1])
		}
	}
	if len(names) < 50 {
		t.Errorf("%d faults", len(names))
	}
}

// findingID matches the places where the code names a finding.
var findingID = regexp.MustCompile(`(?m)(?:\b(?:say|add\w*)\(|\bID: |\bid, [a-z, ]+ :?= |\{(?:probe\.)?Port\w+, |^\t+)"([a-z][a-z0-9-]*)",`)

// TestManualListsEveryFinding compares the IDs in the manual with those in the code.
func TestManualListsEveryFinding(t *testing.T) {
	files, err := filepath.Glob("../operations/preflight/check_*.go")
	if err != nil {
		t.Fatal(err)
	}
	inCode := map[string]bool{
		"containerd-old":   true, // composed from the name of a program
		preflight.TwoSites: true,
	}
	for _, name := range append(files, "../operations/preflight/findings.go", "../operations/cluster/manual_steps.go", "../operations/cluster/source.go", "../operations/cluster/upgrade.go") {
		if !strings.HasSuffix(name, "_test.go") {
			for _, m := range findingID.FindAllStringSubmatch(mustReadText(t, name), -1) {
				inCode[m[1]] = true
			}
		}
	}
	var listed []string
	_, table, _ := strings.Cut(mustReadText(t, "../../../docs/reference/kubeinit-faults.md"), "|---|")
	table, _, _ = strings.Cut(table, "\n\n")
	for _, m := range regexp.MustCompile("`([a-z0-9-]+)`").FindAllStringSubmatch(table, -1) {
		listed = append(listed, m[1])
	}
	slices.Sort(listed)
	if diff := cmp.Diff(slices.Sorted(maps.Keys(inCode)), listed); diff != "" {
		t.Errorf("IDs in the code (-) and in docs/reference/kubeinit-faults.md (+):\n%s", diff)
	}
}

func mustReadText(t *testing.T, name string) string {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestTutorialShowsTheExample: apart from comments, the tutorial's inventory is the example's.
func TestTutorialShowsTheExample(t *testing.T) {
	example := regexp.MustCompile(`(?m)^ *#.*\n`).ReplaceAllString(mustReadText(t, "../../../examples/kubernetes/cluster.yaml"), "")
	if block := "```yaml\n" + strings.TrimSpace(example) + "\n```"; !strings.Contains(mustReadText(t, "../../../docs/kubernetes/tutorial.md"), block) {
		t.Errorf("docs/kubernetes/tutorial.md lacks\n%s", block)
	}
}
