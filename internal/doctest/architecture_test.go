package doctest

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestArchitectureListsExactlyThePackagesOfOverlay(t *testing.T) {
	_, components, _ := strings.Cut(manual(t)["docs/architecture.md"], "\n## Components\n")
	components, _, _ = strings.Cut(components, "\n## ")
	var listed, present []string
	for _, m := range regexp.MustCompile("(?m)^\\| `(\\w+)` \\|").FindAllStringSubmatch(components, -1) {
		listed = append(listed, m[1])
	}
	entries, err := os.ReadDir(filepath.Join(root, "overlay", "internal"))
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		present = append(present, e.Name())
	}
	if slices.Sort(listed); !slices.Equal(listed, present) {
		t.Errorf("docs/architecture.md lists\n%q, overlay/internal has\n%q", listed, present)
	}
}
