package command

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/status"
	"github.com/planetmesh/planetmesh/lab/generated"
)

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

// kubeinit reset destroys data, and therefore has no default inventory. Advice without -f fails as typed.
func TestAdviceNamesTheInventoryForReset(t *testing.T) {
	withoutFile := regexp.MustCompile(`.*kubeinit reset (?:HOST|NAME|%s|--|" ?\+).*`)
	for _, root := range []string{"..", "../../../docs"} {
		err := filepath.WalkDir(root, func(name string, _ fs.DirEntry, err error) error {
			isCode := strings.HasSuffix(name, ".go") && !strings.HasSuffix(name, "_test.go")
			if isCode || strings.HasSuffix(name, ".md") {
				for _, line := range withoutFile.FindAllString(mustReadText(t, name), -1) {
					t.Errorf("%s: want kubeinit reset -f FILE in %s", name, strings.TrimSpace(line))
				}
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
}
