package peers

import (
	"errors"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// A gateway assumes that every peer has record.Abilities. It keeps the record of a peer that lacks them, so that the operator
// can see and remove that peer, and it refuses the changes that such a peer would ignore or undo.

// ErrOldGateway says that a change is refused, because a gateway that must follow the change is too old.
var ErrOldGateway = errors.New("these gateways run a release before 0.6.0")

const oldGatewayFix = "upgrade each of them to 0.6.0 (docs/upgrading.md), or remove it with meshd remove; " +
	"if another organisation does neither, meshd remove --org removes that organisation"

// CheckReleases returns ErrOldGateway if another member runs a release before 0.6.0, and concerned is true for its record.
func (g *Registry) CheckReleases(concerned func(*record.Record) bool) error {
	if names := g.oldGateways(concerned); names != "" {
		return fmt.Errorf("%w, and may not enforce the change: %s; %s", ErrOldGateway, names, oldGatewayFix)
	}
	return nil
}

// WarnOfOldGateways sets or clears the warning that names all members with a release before 0.6.0.
func (g *Registry) WarnOfOldGateways() {
	var found []finding.Finding
	if names := g.oldGateways(func(*record.Record) bool { return true }); names != "" {
		found = append(found, finding.Finding{
			Cause: fmt.Sprintf("%v, and may not enforce the ACL and revocations: %s", ErrOldGateway, names),
			Fix:   oldGatewayFix,
		})
	}
	g.report.Set(check.OldGateway, found...)
}

// oldGateways lists the names of the other members that lack an ability, and for which concerned is true.
// A gateway that does not answer counts until it is upgraded, is removed, or its certificate expires.
func (g *Registry) oldGateways(concerned func(*record.Record) bool) string {
	isOld := func(r *record.Record) bool { return r.Capabilities&record.ReportsReachable == 0 }
	old := slices.DeleteFunc(append(g.Find(isOld), g.Directory().Find(isOld)...), func(r *record.Record) bool {
		return r.ID == g.self.ID || !g.IsMember(r) || !concerned(r)
	})
	slices.SortFunc(old, ByName)
	const most = 10
	return textfmt.Abbreviate(slices.Compact(Names(old)), most, ", ", " ")
}
