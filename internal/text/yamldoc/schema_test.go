package yamldoc

import (
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestLinkFollowsTheWantedValue(t *testing.T) {
	const page = "https://github.com/planetmesh/planetmesh/blob/main/docs/reference/configuration.md"
	got := &Schema{Properties: map[string]*Schema{"size": {Description: "a number"}, "lid": {}}}
	want := &Schema{Properties: map[string]*Schema{
		"size": {Description: "a number\n\nThe reference describes size: " + page},
		"lid":  {Description: "The reference describes lid: " + page},
	}}
	if diff := cmp.Diff(want, got.LinkKeys("configuration")); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
