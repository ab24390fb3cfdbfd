package bugreport

import (
	"slices"
	"testing"
)

func TestHostWithoutIproute2(t *testing.T) {
	t.Setenv("PATH", t.TempDir())
	r := New()
	r.AddHost(t.Context())
	for _, name := range []string{"addresses.txt", "routes.txt", "rules.txt"} {
		if !slices.Contains(r.FileNames(), name) {
			t.Errorf("%s is missing: %q", name, r.Missing())
		}
	}
}
