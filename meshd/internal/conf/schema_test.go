package conf

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestReferenceSaysWhenEachKeyTakesEffect(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/configuration.md")
	if err != nil {
		t.Fatal(err)
	}
	c := Default()
	c.Device = core.DeviceTUN
	for _, s := range c.settings() {
		row := regexp.MustCompile("(?m)^\\|[^|]*`" + regexp.QuoteMeta(s.name) + "[`.].*\\| " + string(s.effect) + " \\|$")
		if !row.Match(page) {
			t.Errorf("docs/reference/configuration.md has no row for %s that ends with %q", s.name, s.effect)
		}
	}
}

func TestSchemaOffersTheNamesOfTheChecks(t *testing.T) {
	var offered []string
	for _, form := range JSONSchema().Properties["acknowledged"].Items.AnyOf {
		for _, word := range form.Enum {
			offered = append(offered, strings.Trim(string(word), `"`))
		}
	}
	if diff := cmp.Diff(check.Catalogue().Names(), offered); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
