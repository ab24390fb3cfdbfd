package main

import (
	"path/filepath"
	"testing"
)

// Only a heavy suite builds the defects, so this test tells the author of a change at once that a patch needs an update.
func TestEveryDefectFitsTheCode(t *testing.T) {
	t.Chdir("../../..")
	patches, err := filepath.Glob("lab/sim/trust/defects/*.patch")
	if err != nil || len(patches) == 0 {
		t.Fatalf("found %d patches: %v", len(patches), err)
	}
	for _, patch := range patches {
		if err := applyPatch(t.Context(), patch, t.TempDir(), map[string]string{}); err != nil {
			t.Error(err)
		}
	}
}
