package core

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
)

// A gateway starts despite a damaged state file, unless the file is essential. The role of the file (state.Role) says
// what the loss means: a Cache file is dispensable, the peers restore a Replicated file, and no peer has a Local file.
// The status warns of each damaged file. Without its revocations, the gateway might admit a revoked member, so it opens
// no tunnel until the peers have restored them.

// damageWarningPeriod is how long the status warns of a damaged file that the gateway restores or can do without.
// Such damage is still worth a warning, because the disk may be failing.
const damageWarningPeriod = 24 * time.Hour

// warnOfDamage updates two warnings in the status. The first lists the files with the given roles that this run could not
// read. The second says whether the gateway has lost its revocations.
func (m *Mesh) warnOfDamage(roles ...state.Role) {
	var found []finding.Finding
	damaged := m.self.Damaged()
	for _, name := range slices.Sorted(maps.Keys(damaged)) {
		if role := state.Roles[name]; slices.Contains(roles, role) {
			f := damageFindings[role]
			f.Cause += ": " + damaged[name].Error()
			found = append(found, f)
		}
	}
	m.report.Set(check.StateDamaged, found...)
	if !m.db.Revocations.Lost() {
		m.report.Set(check.RevocationsMissing) // clears the warning
		return
	}
	m.report.Set(check.RevocationsMissing, finding.Finding{
		Cause: "this gateway has lost its revocations, and opens no tunnel until its peers have restored them",
		Fix:   "start the issuers of this organisation, or gateways of two of its sites (docs/trust.md)",
	})
}

// damageFindings has the warning for a damaged file of each role.
var damageFindings = map[state.Role]finding.Finding{
	state.Cache:      {Cause: "this gateway has started without a cache file", Fix: "check the disk"},
	state.Replicated: {Cause: "this gateway has started without a file whose content its peers restore", Fix: "check the disk"},
	state.Local: {
		Cause: "this gateway has started without a file that no peer has",
		Fix:   "check the disk, and look up the file in docs/reference/requirements.md; restore or delete it, and restart meshd",
	},
}

// repairState fetches lost revocations from the peers, which lets the gateway open tunnels again. After
// damageWarningPeriod, it ends the warnings about damaged files, except for the files that no peer can restore.
func (m *Mesh) repairState(ctx context.Context) error {
	if m.antiEntropy.RestoreRevocations(ctx) {
		m.warnOfDamage(state.Cache, state.Replicated, state.Local)
		m.reconciler.Trigger()
		m.publisher.RoutesChanged()
	}
	if len(m.self.Damaged()) > 0 && loop.Sleep(ctx, damageWarningPeriod) {
		m.warnOfDamage(state.Local)
	}
	return nil
}
