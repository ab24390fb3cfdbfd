package acl

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// The history keeps one operator's old file from silently undoing the change of another operator. For example, Alice and
// Bob export the same version, and Alice adds a deny rule. Bob's file lacks that rule, so applying his file would delete it.
// Such a change is a reversal.
//
// A command such as meshd remove does not write to the history. The issuer observes such a change later, by comparing
// the lines of the present state with the lines that it has recorded last.

// observation is the organisation at one moment.
type observation struct {
	present meshtypes.OrganisationFile // without a base
	history declared.History           // with entries for all changes that have led to present
}

// observe adds the changes since the last recorded state to the history, and stores the history in the ledger. The changes
// of author.Lines are attributed to author, and all other changes to a command. A gateway that lacks the current policy
// leaves the history unchanged. The observation is valid even if the write fails. The caller holds the keys.
func (s *Service) observe(issuer *ca.Issuer, author declared.Author) (observation, error) {
	seen := observation{present: meshtypes.OrganisationFile{Document: s.document(), Sites: issuer.Sites()}, history: issuer.History()}
	if s.cfg.Policies.Missing() == nil {
		seen.history = seen.history.Observe(Declared(seen.present).Lines(), author, s.cfg.Self.Now())
	}
	return seen, s.cfg.Membership.SaveHistory(issuer, seen.history)
}

// recordHistory is observe for a caller that only needs the history stored.
func (s *Service) recordHistory(issuer *ca.Issuer, author declared.Author) error {
	_, err := s.observe(issuer, author)
	return err
}

// compareWithHistory finds the reversals of the file f: its changes that undo a change which was made since the base of f.
//
// A reversal either makes the file stale (plan.Reversals), needs the operator's consent (plan.undone), or is harmless.
// As a rule, a file is stale if the undone change came from a command or from another working copy (FileOptions.Copy).
// Consent is enough in three cases: the change came from another file of the same working copy, the file removes a line of
// the sites that a working copy with the same name has added, or the base is not known here.
//
// compareWithHistory also sets plan.Base and plan.author.
func (s *Service) compareWithHistory(
	issuer *ca.Issuer, seen observation, f meshtypes.OrganisationFile, opts meshtypes.FileOptions, plan *FilePlan,
) error {
	fileBase, err := declared.ParseBase(f.Base)
	if err != nil {
		return err
	}
	present, history := seen.present, seen.history
	changes := declared.Changes(Declared(present), Declared(f))
	plan.Base = declared.Base{Version: history.Version, Export: cmp.Or(fileBase.Export, declared.NewBase(0).Export)}
	plan.author = declared.Author{
		Copy:   declared.Copy{Export: fileBase.Export, Name: boundedName(opts.Copy)},
		Origin: boundedName(opts.Origin),
	}
	for _, c := range changes {
		plan.author.Lines = append(plan.author.Lines, c.ID())
	}
	if s.cfg.Policies.Missing() != nil { // The file was compared with an outdated policy, so the changes are unreliable.
		return nil
	}
	base := fileBase.Version
	unknownBase := base > history.Version // after a restore, in a partition, or by a typo
	if unknownBase {
		base = 0
	}
	// r.Edit is what the file does to a line, and r.Of is the history entry of the change that this edit would undo.
	for _, r := range history.Reversals(changes, plan.author, base) {
		inSites := r.Holder != "" // The line belongs to the gateway or pool with the name r.Holder.
		byCommand := r.Of.Copy == declared.Copy{}
		addsAgain := inSites && r.Edit == declared.Added && byCommand
		onlyExpired := addsAgain && !issuer.Withdrew(r.Holder) && !hasGateway(present, r.Holder)
		sameCopyName := opts.Copy != "" && r.Of.Copy.Name == plan.author.Copy.Name
		removesOwn := inSites && r.Edit == declared.Removed && sameCopyName
		// An edit "only closes" if it adds a deny rule or removes an allow rule.
		onlyClosesInSameCopy := r.Of.Copy == plan.author.Copy && !r.Stale && r.OnlyCloses()
		switch {
		case onlyExpired: // The line disappeared because its ticket expired, and no operator has removed it.
		case onlyClosesInSameCopy: // This is harmless, and happens when a script writes each version to a new file.
		case r.Stale && !removesOwn && !unknownBase:
			plan.Reversals = append(plan.Reversals, describeReversal(r))
		case f.Base != "":
			plan.undone = append(plan.undone, describeReversal(r))
		}
	}
	return nil
}

// boundedName cuts a name to the length that the history allows, and drops invalid UTF-8.
func boundedName(name string) string {
	return strings.ToValidUTF8(name[:min(len(name), declared.MaxCopyName)], "")
}

// hasGateway reports whether the file has a gateway with a name.
func hasGateway(f meshtypes.OrganisationFile, gateway string) bool {
	for _, s := range f.Sites {
		for _, g := range s.Gateways {
			if g.Name == gateway {
				return true
			}
		}
	}
	return false
}

// describeReversal describes the earlier change that a file would undo. The verb is thus the opposite of the file's edit.
func describeReversal(r declared.Reversal) string {
	verb := map[declared.Edit]string{declared.Added: "removed", declared.Removed: "added", declared.Moved: "moved"}[r.Edit]
	switch {
	case r.Of.Version == 0:
		return fmt.Sprintf("%s: may have been %s; the history does not reach back to the base", r.Text, verb)
	case r.Of.Copy.Name == "":
		return fmt.Sprintf("%s: %s by a command, before %s", r.Text, verb, r.Of.Time.Format(time.RFC3339))
	}
	file := "the file of " + r.Of.Copy.Name
	if r.Of.Origin != "" {
		file += " (" + r.Of.Origin + ")"
	}
	if r.Of.RolledBack {
		file = "the rollback of " + file + ", which was unconfirmed or discarded"
	}
	return fmt.Sprintf("%s: %s by %s, at %s", r.Text, verb, file, r.Of.Time.Format(time.RFC3339))
}

// missingBaseWarnings lists the connections that a file without a base opens, and the changes that the file undoes.
func missingBaseWarnings(plan FilePlan) (warnings []string) {
	const most = 5
	var opened []string
	for _, c := range plan.Connections {
		if c.Allow {
			opened = append(opened, fmt.Sprintf("%s -> %s: %s", c.From, c.To, c.Services))
		}
	}
	if len(opened) > 0 {
		warnings = append(warnings, "the file has no base, so it may be stale, and it opens: "+textfmt.Abbreviate(opened, most, "; ", "; "))
	}
	for _, r := range plan.Reversals {
		warnings = append(warnings, "the file has no base, and undoes a change: "+r)
	}
	return warnings
}
