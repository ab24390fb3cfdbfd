package command

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/internal/lab/generated"
	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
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

// idsIn returns the IDs that the files with some patterns name.
func idsIn(t *testing.T, id *regexp.Regexp, patterns ...string) (ids []string) {
	t.Helper()
	for _, pattern := range patterns {
		files, err := filepath.Glob(pattern)
		if err != nil || len(files) == 0 {
			t.Fatalf("%s matches no file: %v", pattern, err)
		}
		for _, name := range files {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			for _, m := range id.FindAllStringSubmatch(mustReadText(t, name), -1) {
				ids = append(ids, m[1])
			}
		}
	}
	return ids
}

func TestCataloguesHaveExactlyTheFindingsOfTheCode(t *testing.T) {
	inCode := slices.Concat(
		[]string{preflight.TwoSites, "containerd-old"}, // the second ID is composed from the name of a program
		idsIn(t, findingID, "../operations/preflight/check_*.go", "../operations/preflight/findings.go",
			"../operations/cluster/manual_steps.go", "../operations/cluster/source.go", "../operations/cluster/upgrade.go"),
		idsIn(t, regexp.MustCompile(`\bk\.add\w*\("([a-z-]+)"`), "../operations/status/*.go"),
		idsIn(t, regexp.MustCompile(`Problem\{\s*ID: +"([a-z-]+)"`), "../components/mesh/*.go"),
	)
	listed := slices.Concat(preflight.Catalogue(), status.Catalogue()).Names()
	slices.Sort(inCode)
	slices.Sort(listed)
	if diff := cmp.Diff(slices.Compact(inCode), listed); diff != "" {
		t.Errorf("IDs in the code (-), and in the catalogues of the packages preflight and status (+):\n%s", diff)
	}
}

func TestManualHasTheCatalogues(t *testing.T) {
	const page = "../../../docs/reference/kubeinit-faults.md"
	for source, tables := range map[string]string{
		"preflight.Catalogue": preflight.Catalogue().Markdown(),
		"status.Catalogue":    status.Catalogue().Markdown(),
	} {
		want, err := generated.Replace(page, source, tables)
		if err != nil {
			t.Fatal(err)
		}
		clitest.Generated(t, page, string(want), golden.Updating())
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
