package command

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/cli/clitest"
	"github.com/planetmesh/planetmesh/internal/testsupport/golden"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/lab/generated"
)

func TestManualHasTheCatalogues(t *testing.T) {
	const page = "../../../docs/reference/kubeinit-faults.md"
	for source, tables := range map[string]string{
		"check.Preflight": check.Preflight.Catalogue().Markdown(),
		"check.Status":    check.Status.Catalogue().Markdown(),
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
