package main

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// If a reachable function looks up methods by a variable name or index, as text/template does, the linker keeps every
// exported method of every reachable type (deadcode in cmd/link/internal/ld). That adds 6 MB to meshd.
func TestLinkerRemovesUnusedMethods(t *testing.T) {
	if testing.Short() {
		t.Skip("links meshd")
	}
	t.Logf("main is at %p", main) // links all of meshd into the test, so that any change invalidates the cached result
	cmd := exec.CommandContext(t.Context(), "go", "build", "-buildvcs=false", "-ldflags=-s -w -dumpdep", "-o", filepath.Join(t.TempDir(), "meshd"), ".")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v: %.2000s", cmd, err, out)
	}
	// Each line is "USER -> SYMBOL". After the first lookup, the linker lists many that only the first has made reachable.
	users := make(map[string]string)
	for line := range strings.Lines(string(out)) {
		user, symbol, _ := strings.Cut(strings.TrimSpace(line), " -> ")
		users[symbol] = user
		if strings.Contains(symbol, "<ReflectMethod>") {
			chain := symbol
			for n := 0; user != "" && n < 30; user, n = users[user], n+1 {
				chain += "\n\tused by " + user
			}
			t.Fatalf("meshd looks up methods by reflection: %s", chain)
		}
	}
	if users["main.main"] == "" {
		t.Errorf("the linker did not list main.main: %.2000s", out)
	}
}
