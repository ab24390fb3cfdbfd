package generated

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestReplaceKeepsTheRest(t *testing.T) {
	path := filepath.Join(t.TempDir(), "p.md")
	begin, end := Marks("make bench")
	if err := os.WriteFile(path, []byte("before\n"+begin+"\nold\n"+end+"\nafter\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	got, err := Replace(path, "make bench", "Goal: 1 s: met.\n\nnew\nGoal 0.95: missed.\n"+Details+"ratios\n")
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff("before\n"+begin+"\n\nnew\n\n"+end+"\nafter\n", string(got)); diff != "" {
		t.Errorf("content (-want +got):\n%s", diff)
	}
	for _, content := range []string{"nothing", end + begin, begin} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Replace(path, "make bench", "new"); !errors.Is(err, ErrNoPlace) || !strings.Contains(err.Error(), path) {
			t.Errorf("%q: got %v", content, err)
		}
	}
}
