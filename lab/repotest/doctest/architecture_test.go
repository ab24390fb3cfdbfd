package doctest

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestArchitectureListsExactlyThePackagesOfOverlay(t *testing.T) {
	_, layers, _ := strings.Cut(manual(t)["docs/dev/architecture.md"], "\n## Layers\n")
	layers, _, _ = strings.Cut(layers, "\n## ")
	var listed, present []string
	for _, row := range regexp.MustCompile("(?m)^\\| `(\\w+)` \\|.*\\| (.*) \\|$").FindAllStringSubmatch(layers, -1) {
		layer := row[1] + "/"
		listed = append(listed, layer)
		for _, span := range codeSpan.FindAllString(row[2], -1) {
			listed = append(listed, layer+strings.Trim(span, "`"))
		}
	}
	err := fs.WalkDir(os.DirFS(filepath.Join(root, "overlay", "internal")), ".", func(name string, d fs.DirEntry, err error) error {
		switch {
		case err != nil || name == "." || !d.IsDir():
			return err
		case !strings.Contains(name, "/"):
			present = append(present, name+"/")
			return nil
		}
		present = append(present, name)
		return fs.SkipDir
	})
	if err != nil {
		t.Fatal(err)
	}
	if slices.Sort(listed); !slices.Equal(listed, present) {
		t.Errorf("docs/dev/architecture.md lists\n%q, overlay/internal has\n%q", listed, present)
	}
}
