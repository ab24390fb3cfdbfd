package meshdstate

import (
	"os"
	"slices"
	"strings"
	"testing"
)

func TestStoredStateExistsOfEveryRelease(t *testing.T) {
	table, err := os.ReadFile("../../version/releases.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(table)) {
		if number, _, _ := strings.Cut(line, " "); !strings.HasPrefix(line, "#") && !slices.Contains(releases(), number) {
			t.Errorf("release %s has no recording; make it with: make record-state RELEASE=%[1]s", number)
		}
	}
}
