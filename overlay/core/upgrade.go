package core

import (
	"errors"
	"io/fs"
	"log/slog"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// Compatibility is the value of SelfStatus.Compatibility in this release.
const Compatibility = "0.5"

// logUpgrade logs how this release changes who reaches whom, if the store is from a run with other defaults.
// It does so once, because this run replaces the last record and deletes state.FileCompatibility.
//
// last is this gateway's record of the last run, or nil. Every release writes that record, but only as a cache.
// Release 0.6.0 therefore also kept state.FileCompatibility while it had the defaults of 0.4.0.
func logUpgrade(log *slog.Logger, self *state.Identity, last *record.Record) {
	_, err := self.Store.Load(state.FileCompatibility)
	hasFile := !errors.Is(err, fs.ErrNotExist) // a damaged file counts too
	if hasFile {
		_ = self.SaveOrRetry(state.Deleted(state.FileCompatibility)) // the status warns until the file is deleted
	}
	hadOldDefaults := hasFile
	if last != nil {
		ranBefore05 := last.Capabilities&record.FollowsDocument == 0
		hadOldDefaults = ranBefore05 || last.Capabilities&record.KeepsDefaults04 != 0
	}
	if hadOldDefaults {
		log.Warn("the last run had the defaults of 0.4.0, which are gone; see docs/upgrading.md",
			"opened", "the users of an exit reach its other public routes and its forwarded ports; "+
				"the tunnel address of an attached router reaches other sites; "+
				"the LANs resolve public names; strict imports the public prefixes of this organisation",
			"closed", "a routing rule cannot keep a network off the exit node; "+
				"an organisation that the ACL denies gets no DNS answers; a refused prefix of this organisation is unreachable")
	}
	if last != nil && last.Capabilities&record.ReportsReachable == 0 {
		log.Warn("the last run was of a release before 0.6.0; see docs/upgrading.md",
			"closed", "packets of the mesh no longer leave through an uplink unencrypted, unless a static route leads there")
	}
}
