package deptest

import (
	"go/parser"
	"slices"
	"strings"
	"testing"
)

// layers lists the folders of each tree, the lowest first. A package imports only its own folder and earlier folders.
// docs/dev/architecture.md and docs/dev/kubeinit-internals.md say what belongs into each folder.
var layers = map[string][]string{
	"overlay/internal/":  {"model", "support", "host", "datapath", "peering", "routing", "admission", "diagnosis"},
	"kubeinit/internal/": {"model", "config", "node", "executor", "output", "components", "operations", "command", "storedtest", "e2etest"},
}

// layerOf returns the tree of a package, and the position of the package's folder in that tree.
// The tree is empty for a package outside these trees, and the position is -1 for an unknown folder.
func layerOf(pkg string) (tree string, position int) {
	for tree, folders := range layers {
		if rest, inside := strings.CutPrefix(pkg, tree); inside {
			folder, _, _ := strings.Cut(rest, "/")
			return tree, slices.Index(folders, folder)
		}
	}
	return "", 0
}

func isLaterLayer(importer, imported string) bool {
	ownTree, ownPosition := layerOf(importer)
	tree, position := layerOf(imported)
	return tree == ownTree && position > ownPosition
}

// Test files are exempt: a test may use the fixtures of a later layer.
func TestNoFolderImportsALaterFolder(t *testing.T) {
	for _, f := range sources(t, parser.ImportsOnly) {
		if tree, position := layerOf(f.pkg); position < 0 {
			t.Errorf("%s is in no layer; move its package into one of the folders %q of %s", f.name, layers[tree], tree)
			continue
		}
		if strings.HasSuffix(f.name, "_test.go") {
			continue
		}
		for _, imp := range f.imports() {
			if imported, _ := relative(imp); isLaterLayer(f.pkg, imported) {
				t.Errorf("%s imports %s, which is in a later layer; declare an interface, or move the code", f.name, imported)
			}
		}
	}
}

func TestLayersRefuseOnlyImportsOfLaterFolders(t *testing.T) {
	tests := []struct {
		importer, imported string
		refused            bool
	}{
		{"overlay/internal/model/engine", "overlay/internal/support/telemetry", true},
		{"overlay/internal/support/state/statetest", "overlay/internal/admission/ca", true},
		{"overlay/internal/model/engine", "overlay/internal/model/lpm", false},
		{"overlay/internal/routing/router", "overlay/internal/host/fw", false},
		{"overlay", "overlay/internal/diagnosis/measure", false},
		{"kubeinit/internal/operations/cluster", "kubeinit/internal/command", true},
		{"kubeinit/internal/command", "kubeinit/internal/operations/cluster", false},
	}
	for _, tt := range tests {
		if got := isLaterLayer(tt.importer, tt.imported); got != tt.refused {
			t.Errorf("%s imports %s: refused = %v, want %v", tt.importer, tt.imported, got, tt.refused)
		}
	}
}
