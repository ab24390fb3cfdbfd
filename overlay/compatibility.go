package overlay

import (
	"encoding/json"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// Compatibility names the release whose defaults decide who reaches whom through a gateway (docs/upgrading.md).
type Compatibility string

// The releases that have changed these defaults.
const (
	Compatibility04 Compatibility = "0.4" // and all earlier releases
	Compatibility05 Compatibility = "0.5"
)

func (c Compatibility) validate() error {
	if c != "" && c != Compatibility04 && c != Compatibility05 {
		return fmt.Errorf("compatibility %q: want %s or %s", c, Compatibility04, Compatibility05)
	}
	return nil
}

func (c Compatibility) defaults() site.Compatibility {
	if c == Compatibility04 {
		return site.Release04
	}
	return site.Compatibility{}
}

// loadCompatibility returns the configured release, or else the release whose defaults the last run had. last is the
// record of that run, or nil. Every release writes that record, also after a downgrade. The record is in a cache, so
// state.FileCompatibility repeats the result.
func loadCompatibility(self *state.Identity, configured Compatibility, last *record.Record) (Compatibility, error) {
	var stored Compatibility
	if err := state.LoadJSON(self.Store, state.FileCompatibility, &stored); err != nil {
		stored = Compatibility04 // only that release has the file
		if err := self.Tolerate(state.FileCompatibility, err); err != nil {
			return "", err
		}
	}
	result := Compatibility05
	switch {
	case configured != "":
		result = configured
	case last == nil && stored != "":
		result = Compatibility04
	case last == nil:
	case last.Capabilities&record.FollowsDocument == 0, last.Capabilities&record.KeepsDefaults04 != 0:
		result = Compatibility04
	}
	// The status warns until a change is written.
	switch {
	case result == Compatibility04 && stored == "":
		b, _ := json.Marshal(result) // a string
		_ = self.SaveOrRetry(state.File{Name: state.FileCompatibility, Data: b})
	case result != Compatibility04 && stored != "":
		_ = self.SaveOrRetry(state.Deleted(state.FileCompatibility))
	}
	return result, nil
}
