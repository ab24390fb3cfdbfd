package manifest

import (
	"strings"
	"testing"
)

// withPlanetKeys returns an experiment whose Planet has further keys in its spec. The keys begin in line 5.
func withPlanetKeys(keys string) string {
	return header + strings.Replace(world, "spec: {", "spec: {"+keys+", ", 1) + pod
}

func TestUnknownKeyOfThePlanetIsNamedWithLineAndFix(t *testing.T) {
	for keys, want := range map[string]string{
		"strech: 2": "f:5: spec.strech: unknown key; want stretch",
		"links: [{from: a, to: b,\n dealy: 1ms}]": "f:6: spec.links[0].dealy: unknown key; want delay",
		"podSelector: {app: a}":                   "f:5: spec.podSelector.app: unknown key; want one of matchLabels",
	} {
		if _, _, err := check(withPlanetKeys(keys)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", keys, err, want)
		}
	}
}
