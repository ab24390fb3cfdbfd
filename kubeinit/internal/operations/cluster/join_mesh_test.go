package cluster

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRecoverySecretIsItsOwnersAlone(t *testing.T) {
	dir := t.TempDir()
	file, err := saveRecoverySecret(filepath.Join(dir, "cluster.yaml"), "planet-5f5f5f5f5f5f5f5f", "the-secret")
	if err != nil {
		t.Fatal(err)
	}
	info, err := os.Stat(file)
	if err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(file)
	if err != nil || info.Mode() != 0o600 || !strings.HasSuffix(string(text), "\n\nthe-secret\n") {
		t.Errorf("%s has the mode %v and %q, %v", file, info.Mode(), text, err)
	}
	if want := filepath.Join(dir, "planet-5f5f5f5f5f5f5f5f.recovery"); file != want {
		t.Errorf("it is in %s, want %s", file, want)
	}
	if _, err := saveRecoverySecret(filepath.Join(dir, "nowhere", "cluster.yaml"), "planet", "the-secret"); err == nil || strings.Contains(err.Error(), "the-secret") {
		t.Errorf("a place that is not there: %v", err)
	}
}
