package preflight

import (
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/preflighttest"
)

func TestAdviceStopsOnlyTheInstallationThatItConcerns(t *testing.T) {
	inv := preflighttest.Inventory()
	inv.Host("node01").Roles = []inventory.Role{inventory.ControlPlane}
	for _, tt := range []struct {
		name   string
		joined func(host string) bool
		errors []string
	}{
		{"new cluster", func(string) bool { return false }, []string{"cpu-few", "etcd-rtt-high", "memory-small", "quorum-two-sites"}},
		{"new control plane", func(host string) bool { return host != "node01" }, []string{"cpu-few", "etcd-rtt-high", "memory-small"}},
		{"new worker", func(host string) bool { return host != "node02" }, nil},
		{"running cluster", func(string) bool { return true }, nil},
	} {
		r := cleanReport(inv)
		r.Host("node01").Facts.CPUs = 1
		r.Host("node01").Facts.Memory = 1 << 30
		for _, p := range r.Pairs {
			if inv.Host(p.From).Site != inv.Host(p.To).Site {
				p.RTT.P50 = 150 * time.Millisecond
			}
		}
		for _, h := range inv.Nodes() {
			r.Host(h.Name).Facts.Member = tt.joined(h.Name)
		}
		findings := Findings(r, inv)
		var errors []string
		for _, f := range findings {
			if f.Severity == SeverityError {
				errors = append(errors, f.ID.String())
			}
		}
		if len(findings) != 4 || !slices.Equal(errors, tt.errors) {
			t.Errorf("%s: want 4 findings with the errors %q, got %s", tt.name, tt.errors, mustJSON(t, findings))
		}
	}
}
