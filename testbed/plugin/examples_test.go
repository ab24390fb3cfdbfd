package plugin

import (
	"path/filepath"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

func TestExamplesAreValid(t *testing.T) {
	files, err := filepath.Glob("../../examples/experiments/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no example: %v", err)
	}
	studies, err := filepath.Glob("../../examples/studies/*.yaml")
	must(t, err)
	for _, file := range append(files, studies...) {
		e, _, err := load(file, renaming{})
		must(t, err)
		if e.Version != manifest.APIVersion {
			t.Errorf("%s has the apiVersion %s, want %s", file, e.Version, manifest.APIVersion)
		}
		if checked, err := e.Check(); err != nil || len(checked.Warnings) > 0 {
			t.Errorf("%s: %v %v", file, err, checked.Warnings)
		}
	}
}
