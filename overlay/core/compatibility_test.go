package core

import (
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state/statetest"
)

func TestGatewayKeepsTheDefaultsOfItsLastRun(t *testing.T) {
	var (
		ran04  = &record.Record{}
		ran05  = &record.Record{Capabilities: record.FollowsDocument}
		kept04 = &record.Record{Capabilities: record.FollowsDocument | record.KeepsDefaults04}
	)
	// A start has the key of the configuration, and the record of the last run. The record is nil if its cache was lost.
	type start struct {
		configured Compatibility
		last       *record.Record
		want       Compatibility
	}
	for name, starts := range map[string][]start{
		"new gateway":        {{"", nil, Compatibility05}, {"", ran05, Compatibility05}, {"", nil, Compatibility05}},
		"upgrade from 0.5":   {{"", ran05, Compatibility05}},
		"upgrade from 0.4":   {{"", ran04, Compatibility04}, {"", kept04, Compatibility04}},
		"lost record":        {{"", ran04, Compatibility04}, {"", nil, Compatibility04}},
		"operator chooses":   {{"", ran04, Compatibility04}, {Compatibility05, kept04, Compatibility05}, {"", nil, Compatibility05}},
		"operator goes back": {{Compatibility04, ran05, Compatibility04}, {"", nil, Compatibility04}},
		"downgrade to 0.5":   {{"", ran04, Compatibility04}, {"", ran05, Compatibility05}, {"", nil, Compatibility05}},
	} {
		self, _ := statetest.NewCA().Gateway("gw", "lima", "10.2.0.0/24").Identity()
		for i, s := range starts {
			if got, err := loadCompatibility(self, s.configured, s.last); got != s.want || err != nil {
				t.Errorf("%s, start %d: got %q, %v, want %q", name, i+1, got, err, s.want)
			}
		}
	}
}
