package conf

import (
	"os"
	"regexp"
	"testing"

	"github.com/planetmesh/planetmesh/overlay"
)

func TestReferenceSaysWhenEachKeyTakesEffect(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/configuration.md")
	if err != nil {
		t.Fatal(err)
	}
	c := Default()
	c.Device = overlay.DeviceTUN
	for _, s := range c.settings() {
		row := regexp.MustCompile("(?m)^\\|[^|]*`" + regexp.QuoteMeta(s.name) + "[`.].*\\| " + string(s.effect) + " \\|$")
		if !row.Match(page) {
			t.Errorf("docs/reference/configuration.md has no row for %s that ends with %q", s.name, s.effect)
		}
	}
}
