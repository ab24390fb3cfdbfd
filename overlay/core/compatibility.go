package core

import (
	"encoding/json"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// Compatibility names the release whose defaults decide who reaches whom through a gateway (docs/upgrading.md).
// An upgrade must not change who reaches whom. A gateway that has run with the defaults of 0.4 therefore keeps them,
// until Config.Compatibility chooses others.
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

// defaults returns the defaults that the release keeps. The zero result stands for the latest defaults.
func (c Compatibility) defaults() site.Compatibility {
	if c == Compatibility04 {
		return site.Release04
	}
	return site.Compatibility{}
}

// loadCompatibility returns the configured release, or else the release whose defaults the last run had.
//
// last is this gateway's record from the last run, or nil. The record is the best evidence, because every release writes
// it, also after a downgrade. The record is only cached, however, and may get lost. loadCompatibility therefore also
// keeps state.FileCompatibility in the store for as long as the result is Compatibility04.
func loadCompatibility(self *state.Identity, configured Compatibility, last *record.Record) (Compatibility, error) {
	var stored Compatibility
	if err := state.LoadJSON(self.Store, state.FileCompatibility, &stored); err != nil {
		stored = Compatibility04 // the file is unreadable, but it exists only with these defaults
		if err := self.Tolerate(state.FileCompatibility, err); err != nil {
			return "", err
		}
	}
	result := Compatibility05
	switch {
	case configured != "":
		result = configured
	case last == nil && stored != "": // the record is lost, but the file says that the last run had the defaults of 0.4
		result = Compatibility04
	case last == nil: // a new member gets the latest defaults
	case last.Capabilities&record.FollowsDocument == 0: // the last run was of a release before 0.5.0
		result = Compatibility04
	case last.Capabilities&record.KeepsDefaults04 != 0: // the last run was of a later release, and kept the old defaults
		result = Compatibility04
	}
	// Create or delete the file, so that it exists exactly while the result is Compatibility04.
	// The errors are ignored, because SaveOrRetry repeats a failed write, and the status warns until the write succeeds.
	switch {
	case result == Compatibility04 && stored == "":
		b, _ := json.Marshal(result) // never fails for a string
		_ = self.SaveOrRetry(state.File{Name: state.FileCompatibility, Data: b})
	case result != Compatibility04 && stored != "":
		_ = self.SaveOrRetry(state.Deleted(state.FileCompatibility))
	}
	return result, nil
}
