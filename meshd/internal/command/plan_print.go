package command

import (
	"fmt"
	"io"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/orgfile"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// The describe methods turn the issuer's plan for an organisation file (p.planned) into the lines that meshd plan and
// meshd apply print. Changes are what apply does, Warnings are its risks, and Drift is what apply cannot correct.

// addChange appends a line to p.Changes. A line begins with + for an addition, - for a removal, or ~ for a modification.
func (p *organisationPlan) addChange(format string, args ...any) {
	p.Changes = append(p.Changes, fmt.Sprintf(format, args...))
}

// describeDocument lists the changes of the default verdict, the imports, the ACL and the signers.
func (p *organisationPlan) describeDocument() {
	current, next := p.planned.Before, p.request.Document
	// The organisation's first document always states its default verdict.
	if p.planned.First || current.DefaultDeny != next.DefaultDeny {
		p.addChange("~ default: %s", orgfile.Verdict(next.DefaultDeny))
	}
	p.Changes = append(p.Changes, policyDiff(orgfile.FormatImports(current.Imports), orgfile.FormatImports(next.Imports))...)
	p.Changes = append(p.Changes, policyDiff(current.ACL, next.ACL)...)
	// Signs says that the issuer signs a new version. That counts as a change even if the rules stay the same.
	if p.planned.Signs && len(p.Changes) == 0 {
		p.addChange("~ sign the same rules again, because %s", printable(p.planned.Reason))
	}
	// The present policy was set with --confirm-within, and awaits its rollback.
	if p.policy.Unconfirmed {
		p.addChange("- cancel the pending rollback; with --%s, only its time changes", confirmFlag)
	}
	// With --confirm-within, new signers take effect only after the confirmation.
	later := when(p.request.ConfirmWithin > 0, ", after meshd policy confirm")
	for _, s := range p.planned.Added {
		p.addChange("+ signer %s with key %s%s", s.Gateway, s.Key, later)
	}
	for _, name := range p.planned.Appointed {
		p.addChange("+ issuer and signer %s%s", name, later)
	}
	for _, s := range p.planned.Revoked {
		p.addChange("- revoke issuing key %s of %s", s.Key, s.Gateway)
	}
}

// describeMembership lists the changes of pools, tickets, members and grants.
func (p *organisationPlan) describeMembership() {
	for _, pool := range p.planned.DeletedPools {
		p.addChange("- %s", pool)
	}
	for _, t := range p.planned.Cancelled {
		p.addChange("- cancel ticket %.8s for %s%s", t.ID, t.Gateway, when(t.Ephemeral, ", and revoke its members"))
	}
	for _, m := range p.planned.RevokedMembers {
		p.addChange("- revoke gateway %s of site %s", m.Gateway, m.Site)
	}
	for _, g := range p.planned.Withdrawn {
		p.addChange("- withdraw from %s: %s", g.Name, grantText(g.Prefixes, g.Roles()))
	}
	for _, g := range p.planned.Granted {
		p.addChange("+ grant to %s: %s", g.Name, grantText(g.Prefixes, g.Roles()))
	}
	for _, t := range p.planned.Tickets {
		if t.Uses != 0 { // a reusable ticket
			p.addChange("+ ticket for pool %s of site %s%s", t.Gateway, t.Site, when(t.Pooled, ": "+joinPrefixes(t.Prefixes)))
		} else {
			roles := core.Roles{Relay: t.Relay, Exit: t.Exit, Domains: t.Domains}
			p.addChange("+ ticket for %s of site %s: %s", t.Gateway, t.Site, grantText(t.Prefixes, roles))
		}
	}
}

// describeRisks sets p.Warnings.
func (p *organisationPlan) describeRisks(t *target) {
	p.Warnings = p.planned.Warnings
	for _, m := range p.planned.RevokedMembers {
		if m.Issuer && t.mayHaveRootKeyElsewhere() {
			p.Warnings = append(p.Warnings, m.Gateway+" may have the root CA key, which only meshd recover revokes")
		}
	}
	for _, name := range p.planned.Readmitted {
		p.Warnings = append(p.Warnings, name+" was revoked, and gets a new ticket; if the gateway is gone for good, delete it from the file")
	}
	var withdrawn []netip.Prefix
	for _, g := range p.planned.Withdrawn {
		withdrawn = append(withdrawn, g.Prefixes...)
	}
	p.Warnings = append(p.Warnings, staleRuleWarnings(strings.Split(p.request.Document.ACL, "\n"), withdrawn)...)
	if len(p.planned.Misspelt) > 0 {
		p.Warnings = append(p.Warnings, "a new deny rule closes nothing, because the mesh has no "+strings.Join(p.planned.Misspelt, ", "))
	}
}

// describeDrift lists the differences from the file that apply cannot remove, and that need the operator's action.
func (p *organisationPlan) describeDrift() {
	for _, name := range p.planned.Unlisted { // the issuers that the file does not list
		if !p.removes(name) {
			p.Drift = append(p.Drift, fmt.Sprintf("! %s is an issuer: list it in issuers, or run meshd remove %[1]s", name))
		}
	}
	// A plan that signs a new document sends that document to these gateways anyway.
	if running := runningWithout(p.policy); len(running) > 0 && !p.planned.Signs {
		p.Drift = append(p.Drift, "! these running gateways have not accepted the document: "+abbreviate(running))
	}
	if len(p.policy.Unenforced) > 0 {
		p.Drift = append(p.Drift, "! "+unenforcedReport(p.policy.Unenforced))
	}
}

// removes reports whether the plan revokes a gateway.
func (p *organisationPlan) removes(gateway string) bool {
	return slices.ContainsFunc(p.planned.RevokedMembers, func(m core.Member) bool { return m.Gateway == gateway })
}

func printPlan(w io.Writer, p *organisationPlan, _ bool) {
	printEffects(w, p.Changes)
	const allowed, denied = true, false
	printConnections(w, p.Connections, allowed)
	printConnections(w, p.Connections, denied)
	printList(w, "no file sets these:", p.Outside)
	for _, warning := range p.Warnings {
		fmt.Fprintln(w, "warning:", printable(warning))
	}
	printEffects(w, p.Drift)
	fmt.Fprintln(w, "SHA-256 of the policy:", p.Digest)
	printList(w, "changes since the base that the file lacks:", p.Missing)
	if len(p.Changes) == 0 {
		fmt.Fprintln(w, "no changes"+when(len(p.Drift) > 0, " that apply can make; the lines with ! need your action"))
	}
}

// printConnections prints the connections whose new verdict equals allow.
func printConnections(w io.Writer, all []core.ConnectionChange, allow bool) {
	var lines []string
	for _, c := range all {
		if c.Allow == allow {
			lines = append(lines, fmt.Sprintf("%s -> %s: %s", c.From, c.To, c.Services))
		}
	}
	printList(w, "connections that become "+when(allow, "allowed, unless another organisation's ACL denies them")+when(!allow, "denied")+":", lines)
}

func printList(w io.Writer, title string, lines []string) {
	const most = 50
	if len(lines) > 0 {
		fmt.Fprintln(w, title)
	}
	for _, line := range lines[:min(len(lines), most)] {
		fmt.Fprintln(w, " ", printable(line))
	}
	if len(lines) > most {
		fmt.Fprintf(w, "  and %d more, which --json lists\n", len(lines)-most)
	}
}
