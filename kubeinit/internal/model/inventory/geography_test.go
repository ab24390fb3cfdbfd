package inventory

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func withGeography(keys string) string {
	return strings.Replace(small, "- name: a\n", "- name: a\n  "+strings.ReplaceAll(keys, "; ", "\n  ")+"\n", 1)
}

func TestGeographyBecomesValidLabels(t *testing.T) {
	for keys, want := range map[string]map[string]string{
		"zone: z":     {},
		"country: no": {"planetmesh/country": "NO"}, // no boolean
		"continent: south-america; latitude: -23.55; longitude: -46.63": {
			"planetmesh/continent": "south-america", "planetmesh/latitude": "s23.55", "planetmesh/longitude": "w46.63",
			"planetmesh/latitude-plus-90": "66", "planetmesh/longitude-plus-180": "133",
		},
		"latitude: 1e-99; longitude: 180": {
			"planetmesh/latitude": "n0", "planetmesh/longitude": "e180", "planetmesh/latitude-plus-90": "90", "planetmesh/longitude-plus-180": "360",
		},
	} {
		got := mustParse(t, withGeography(keys)).Sites[0].Geography.Labels()
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%s (-want +got):\n%s", keys, diff)
		}
		for key, value := range got {
			if !isLabelKey(key) || !valueForm.MatchString(value) {
				t.Errorf("%s=%s is not a valid label", key, value)
			}
		}
	}
}

func TestWrongGeographyIsRefused(t *testing.T) {
	for keys, want := range map[string]string{
		"continent: Europe":              "sites[0].continent",
		"country: Switzerland":           "ISO 3166-1",
		"country: uk":                    "GB for the United Kingdom",
		"latitude: 135.7; longitude: 35": "sites[0].latitude",
		"latitude: 47; longitude: 8,5":   "sites[0].longitude",
		"latitude: NaN; longitude: 0":    "sites[0].latitude",
		"latitude: 47":                   "has no longitude",
		"longitude: 0":                   "has no latitude",
	} {
		if _, err := Parse("f", []byte(withGeography(keys))); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: got %v, want one error with %q", keys, err, want)
		}
	}
}
