package tunnelconf

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func listed(t testing.TB, name string) []string {
	t.Helper()
	text, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	var all []string
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "#") {
			all = append(all, strings.TrimSpace(line))
		}
	}
	return all
}

func TestTheTableHasAllOptionsOfOpenVPN(t *testing.T) {
	known := listed(t, "options.txt")
	for _, name := range known {
		if optionRules()[name] == nil && name != "connection" { // whose options are read
			t.Errorf("%s has no rule", name)
		}
	}
	for name := range optionRules() {
		if !slices.Contains(known, name) {
			t.Errorf("%s is no option", name)
		}
	}
	names := 0
	for _, rule := range options {
		names += len(strings.Fields(rule.names))
		if rule.refuse != "" && rule.fix == "" {
			t.Errorf("%s has no fix", rule.names)
		}
	}
	if names != len(optionRules()) {
		t.Errorf("%d names for %d options: one stands in two rules", names, len(optionRules()))
	}
}
