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
	_, components, _ := strings.Cut(manual(t)["docs/dev/architecture.md"], "\n## Components\n")
	components, _, _ = strings.Cut(components, "\n## ")
	var listed, present []string
	group := ""
	for _, m := range regexp.MustCompile("(?m)^\\| (?:package in `(\\w+/)`|`(\\w+)`) \\|").FindAllStringSubmatch(components, -1) {
		if m[1] != "" {
			group = m[1]
		}
		listed = append(listed, group+m[2])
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
