package outfile

import (
	"os"
	"path/filepath"
	"testing"
)

func TestEditKeepsAConcurrentChange(t *testing.T) {
	name := filepath.Join(t.TempDir(), "etc", "meshd.yaml")
	if err := Edit(name, nil, []byte("first")); err != nil {
		t.Fatal(err)
	}
	if err := Edit(name, []byte("first"), []byte("second")); err != nil {
		t.Fatal(err)
	}
	if err := Edit(name, []byte("first"), []byte("third")); err == nil {
		t.Error("Edit accepted an outdated content")
	}
	if err := checkContent(name, []byte("second")); err != nil {
		t.Error(err)
	}
	if files, _ := os.ReadDir(filepath.Dir(name)); len(files) != 1 {
		t.Errorf("the directory has %v", files)
	}
}
