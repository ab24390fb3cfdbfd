package command

import (
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/meshd/internal/orgfile"
	"github.com/planetmesh/planetmesh/overlay"
)

func (p *organisationPlan) note(format string, args ...any) {
	p.Changes = append(p.Changes, fmt.Sprintf(format, args...))
}

func (p *organisationPlan) describeDocument() {
	current, next := p.planned.Before, p.request.Document
	if p.planned.First || current.DefaultDeny != next.DefaultDeny {
		p.note("~ default: %s", orgfile.Verdict(next.DefaultDeny))
	}
	p.Changes = append(p.Changes, policyDiff(orgfile.FormatImports(current.Imports), orgfile.FormatImports(next.Imports))...)
	p.Changes = append(p.Changes, policyDiff(current.ACL, next.ACL)...)
	if p.planned.Signs && len(p.Changes) == 0 {
		p.note("~ sign the same rules again, because %s", printable(p.planned.Reason))
	}
	if p.policy.Unconfirmed {
		p.note("- cancel the pending rollback; with --%s, only its time changes", confirmFlag)
	}
	later := when(p.request.ConfirmWithin > 0, ", after meshd policy confirm")
	for _, s := range p.planned.Added {
		p.note("+ signer %s with key %s%s", s.Gateway, s.Key, later)
	}
	for _, name := range p.planned.Appointed {
		p.note("+ issuer and signer %s%s", name, later)
	}
	for _, s := range p.planned.Revoked {
		p.note("- revoke issuing key %s of %s", s.Key, s.Gateway)
	}
}

func (p *organisationPlan) describeMembership() {
	for _, pool := range p.planned.DeletedPools {
		p.note("- %s", pool)
	}
	for _, t := range p.planned.Cancelled {
		p.note("- cancel ticket %.8s for %s%s", t.ID, t.Gateway, when(t.Ephemeral, ", and revoke its members"))
	}
	for _, m := range p.planned.RevokedMembers {
		p.note("- revoke gateway %s of site %s", m.Gateway, m.Site)
	}
	for _, g := range p.planned.Withdrawn {
		p.note("- withdraw from %s: %s", g.Name, grantText(g.Prefixes, g.Roles()))
	}
	for _, g := range p.planned.Granted {
		p.note("+ grant to %s: %s", g.Name, grantText(g.Prefixes, g.Roles()))
	}
	for _, t := range p.planned.Tickets {
		if t.Uses != 0 {
			p.note("+ ticket for pool %s of site %s%s", t.Gateway, t.Site, when(t.Pooled, ": "+joinPrefixes(t.Prefixes)))
		} else {
			p.note("+ ticket for %s of site %s: %s", t.Gateway, t.Site, grantText(t.Prefixes, overlay.Roles{Relay: t.Relay, Exit: t.Exit, Domains: t.Domains}))
		}
	}
}

func (p *organisationPlan) describeRisks(t *target) {
	p.Warnings = p.planned.Warnings
	if p.planned.First && len(t.Self.Issuers) > 1 && len(t.strictGateways()) > 0 {
		p.Warnings = append(p.Warnings, "strict gateways can refuse the first document from a later issuer, so apply this file on the oldest issuer")
	}
	for _, m := range p.planned.RevokedMembers {
		if m.Issuer && t.mayHaveRootKeyElsewhere() {
			p.Warnings = append(p.Warnings, m.Gateway+" may have the root CA key, which only meshd recover revokes")
		}
	}
	for _, name := range p.planned.Readmitted {
		p.Warnings = append(p.Warnings, name+" was revoked, and gets a new ticket; if the gateway is gone for good, delete it from the file")
	}
	if len(p.planned.Misspelt) > 0 {
		p.Warnings = append(p.Warnings, "a new deny rule closes nothing, because the mesh has no "+strings.Join(p.planned.Misspelt, ", "))
	}
}

func (p *organisationPlan) describeDrift() {
	for _, name := range p.planned.Unlisted {
		if !p.removes(name) {
			p.Drift = append(p.Drift, fmt.Sprintf("! %s is an issuer: list it in issuers, or run meshd remove %[1]s", name))
		}
	}
	if running := runningWithout(p.policy); len(running) > 0 && !p.planned.Signs {
		p.Drift = append(p.Drift, "! these running gateways have not accepted the document: "+abbreviate(running))
	}
	if len(p.policy.Unenforced) > 0 {
		p.Drift = append(p.Drift, "! "+unenforcedReport(p.policy.Unenforced))
	}
}

func (p *organisationPlan) removes(gateway string) bool {
	return slices.ContainsFunc(p.planned.RevokedMembers, func(m overlay.Member) bool { return m.Gateway == gateway })
}

func printPlan(w io.Writer, p *organisationPlan, _ bool) {
	printEffects(w, p.Changes)
	printConnections(w, p.Connections, true)
	printConnections(w, p.Connections, false)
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

func printConnections(w io.Writer, all []overlay.ConnectionChange, allow bool) {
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
