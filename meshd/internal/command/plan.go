package command

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/meshd/internal/orgfile"
	"github.com/planetmesh/planetmesh/overlay"
)

// errDiffers sets the exit code of meshd plan. A difference is a normal result, so there is no text for an error line.
var errDiffers = cli.Faults(errors.New(""))

func newPlan() *cobra.Command {
	var flags planFlags
	return flags.add(onIssuer(&cobra.Command{
		Use: "plan FILE", Short: "Show what apply would change, and which connections become allowed or denied", Args: cobra.ExactArgs(1),
		Long: `Plan compares a file of meshd export with this organisation, and changes nothing. The exit code is
0 without a difference, 3 with a difference, and 1 if the file cannot be applied.`,
	}, func(t *target, args []string) error {
		p, err := makePlan(t, args[0], flags)
		if err != nil {
			return err
		}
		if err := printResult(t.cmd, p, printPlan); err != nil || len(p.Changes)+len(p.Drift) == 0 {
			return err
		}
		fmt.Fprintf(t.cmd.ErrOrStderr(), "the organisation differs from %s%s\n", inputName(args[0]), when(len(p.Changes) > 0, "; meshd apply makes these changes"))
		return errDiffers
	}))
}

// planFlags are the flags that plan and apply share.
type planFlags struct{ takeOver, newTickets bool }

func (f *planFlags) add(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&f.takeOver, "take-over", false, "sign although this issuer is no signer, after all signers are lost")
	cmd.Flags().BoolVar(&f.newTickets, "new-tickets", false, "replace the open tickets of gateways that have not joined")
	return withJSON(cmd)
}

// organisationPlan is the output of meshd plan and meshd apply.
type organisationPlan struct {
	Version     int                        `json:"version"`
	Changes     []string                   `json:"changes"`
	Connections []overlay.ConnectionChange `json:"connections,omitempty"`
	Warnings    []string                   `json:"warnings,omitempty"`
	Drift       []string                   `json:"drift,omitempty"` // differences that the changes do not end
	Digest      string                     `json:"digest"`

	// Only apply sets these fields.
	Tickets     []ctl.Ticket `json:"tickets,omitempty"`
	Down        []string     `json:"down,omitempty"`
	Unconfirmed bool         `json:"unconfirmed,omitempty"`

	request    ctl.NewDocument
	policy     overlay.Policy // before the changes
	document   overlay.DocumentPlan
	membership orgfile.Difference
	appoint    []string // members that become issuers
	changed    bool     // apply has signed the document, if that was needed
}

func makePlan(t *target, name string, flags planFlags) (*organisationPlan, error) {
	file, err := readOrganisation(t, name)
	if err != nil {
		return nil, err
	}
	current, membership, err := t.organisation()
	if err != nil {
		return nil, err
	}
	p := &organisationPlan{Version: ctl.Version, Changes: []string{}}
	p.request.Document = file.Document
	p.request.TakeOver = flags.takeOver
	p.request.Members = membership.Declared(file.Sites)
	p.document, err = ctl.PlanDocument.Do(t.cmd.Context(), t.client, p.request)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", inputName(name), err)
	}
	p.policy, err = ctl.Policy.Do(t.cmd.Context(), t.client, ctl.None{})
	if err != nil {
		return nil, err
	}
	p.Digest = p.document.Digest
	p.Warnings = p.document.Warnings
	if p.document.First && len(t.Self.Issuers) > 1 && len(t.strictGateways()) > 0 {
		p.Warnings = append(p.Warnings, "strict gateways can refuse the first document from a later issuer, so apply this file on the oldest issuer")
	}
	p.membership, err = membership.Compare(file.Sites, p.document.Removed, flags.newTickets)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", inputName(name), err)
	}
	if err := p.checkIssuers(t, membership); err != nil {
		return nil, fmt.Errorf("%s: %w", inputName(name), err)
	}
	p.describeDocument(current)
	p.describeMembership()
	p.describeDrift()
	if len(p.policy.Unenforced) > 0 {
		p.Drift = append(p.Drift, "! "+unenforcedReport(p.policy.Unenforced))
	}
	if len(p.Changes) > 0 {
		p.Connections = p.document.Connections
	}
	return p, nil
}

func readOrganisation(t *target, name string) (orgfile.File, error) {
	text, err := readInput(t.cmd, name, orgfile.MaxSize)
	if err != nil {
		return orgfile.File{}, err
	}
	file, err := orgfile.Parse(inputName(name), text)
	if err != nil { // not as faults, whose hint is for meshd.yaml
		return file, cli.Hint(errors.New(err.Error()), "docs/reference/organisation-file.md describes the file")
	}
	if t.RootCA == nil {
		return file, nil
	}
	for _, o := range t.RootCA.Organisations { // the issuers may have different ranges
		if o.Name == file.Organisation {
			if err = orgfile.CheckBounds(file.Sites, o); err == nil {
				break
			}
			err = fmt.Errorf("%s: %w", inputName(name), err)
		}
	}
	return file, err
}

// checkIssuers finds the members to appoint, and refuses to remove a gateway that the file lists as an issuer.
func (p *organisationPlan) checkIssuers(t *target, membership orgfile.Membership) error {
	for _, m := range p.membership.Remove {
		if m.Issuer && slices.ContainsFunc(p.request.Issuers, func(s overlay.Signer) bool { return s.Gateway == m.Gateway }) {
			return fmt.Errorf("issuer %s is in no site: list it in both issuers and sites, or in neither", m.Gateway)
		}
		if m.Issuer && t.mayHaveRootKeyElsewhere() {
			p.Warnings = append(p.Warnings, m.Gateway+" may have the root CA key, which only meshd recover revokes")
		}
	}
	for _, name := range p.document.Waiting {
		switch _, joined := membership.Member(name); {
		case !joined || !isUp(t.Status, name):
			p.Warnings = append(p.Warnings, name+" does not run, and so does not become an issuer; apply the file again when it runs")
		case t.hasRootKey():
			p.appoint = append(p.appoint, name)
		default:
			return cli.Hint(fmt.Errorf("%s is no issuer, and the root CA key is not here", name), "the root CA must appoint it first: "+addIssuerCommand(t.Status))
		}
	}
	return nil
}

func (p *organisationPlan) note(format string, args ...any) {
	p.Changes = append(p.Changes, fmt.Sprintf(format, args...))
}

func (p *organisationPlan) describeDocument(current overlay.Document) {
	next := p.request.Document
	if p.document.First || current.DefaultDeny != next.DefaultDeny {
		p.note("~ default: %s", orgfile.Verdict(next.DefaultDeny))
	}
	p.Changes = append(p.Changes, policyDiff(orgfile.FormatImports(current.Imports), orgfile.FormatImports(next.Imports))...)
	p.Changes = append(p.Changes, policyDiff(current.ACL, next.ACL)...)
	if p.document.Signs && len(p.Changes) == 0 {
		p.note("~ sign the same rules again, because %s", p.document.Reason)
	}
	if p.policy.Unconfirmed {
		p.note("- cancel the pending rollback; with --%s, only its time changes", confirmFlag)
	}
	for _, s := range p.document.Added {
		p.note("+ signer %s with key %s", s.Gateway, s.Key)
	}
	for _, name := range p.appoint {
		p.note("+ issuer and signer %s", name)
	}
	for _, s := range p.document.Revoked {
		p.note("- revoke issuing key %s of %s", s.Key, s.Gateway)
	}
}

func (p *organisationPlan) describeMembership() {
	for _, t := range p.membership.Cancel {
		p.note("- cancel ticket %.8s for %s%s", t.ID, t.Gateway, when(t.Ephemeral, ", and revoke its members"))
	}
	for _, m := range p.membership.Remove {
		p.note("- revoke gateway %s of site %s", m.Gateway, m.Site)
	}
	for _, r := range p.membership.Withdraw {
		p.note("- withdraw from %s: %s", r.Gateway, grantText(r.Prefixes, r.Roles))
	}
	for _, r := range p.membership.Grant {
		p.note("+ grant to %s: %s", r.Gateway, grantText(r.Prefixes, r.Roles))
	}
	for _, r := range p.membership.Tickets {
		if r.Uses != 0 {
			p.note("+ ticket for pool %s of site %s%s", r.Gateway, r.Site, when(r.Pool.IsValid(), ": "+r.Pool.String()))
		} else {
			p.note("+ ticket for %s of site %s: %s", r.Gateway, r.Site, grantText(r.Prefixes, overlay.Roles{Relay: r.Relay, Exit: r.Exit, Domains: r.Domains}))
		}
	}
}

func (p *organisationPlan) describeDrift() {
	for _, name := range p.document.Unlisted {
		if !p.removes(name) {
			p.Drift = append(p.Drift, fmt.Sprintf("! %s is an issuer: list it in issuers, or run meshd remove %[1]s", name))
		}
	}
	if running := runningWithout(p.policy); len(running) > 0 && !p.document.Signs {
		p.Drift = append(p.Drift, "! these running gateways have not accepted the document: "+abbreviate(running))
	}
}

func (p *organisationPlan) removes(gateway string) bool {
	return slices.ContainsFunc(p.membership.Remove, func(m overlay.Member) bool { return m.Gateway == gateway })
}

// revokes reports whether a member loses something that no rollback returns.
func (p *organisationPlan) revokes() bool {
	return len(p.document.Revoked)+len(p.membership.Remove)+len(p.membership.Withdraw) > 0 ||
		slices.ContainsFunc(p.membership.Cancel, func(t overlay.TicketStatus) bool { return t.Ephemeral })
}

func printPlan(w io.Writer, p *organisationPlan, _ bool) {
	printEffects(w, p.Changes)
	printConnections(w, p.Connections, true)
	printConnections(w, p.Connections, false)
	for _, warning := range p.Warnings {
		fmt.Fprintln(w, "warning:", printable(warning))
	}
	printEffects(w, p.Drift)
	fmt.Fprintln(w, "SHA-256 of the policy:", p.Digest)
	if len(p.Changes) == 0 {
		fmt.Fprintln(w, "no changes"+when(len(p.Drift) > 0, " that apply can make; the lines with ! need your action"))
	}
}

func printConnections(w io.Writer, all []overlay.ConnectionChange, allow bool) {
	const most = 50
	changes := slices.DeleteFunc(slices.Clone(all), func(c overlay.ConnectionChange) bool { return c.Allow != allow })
	if len(changes) > 0 {
		fmt.Fprintf(w, "connections that become %s:\n", when(allow, "allowed, unless another organisation's ACL denies them")+when(!allow, "denied"))
	}
	for _, c := range changes[:min(len(changes), most)] {
		fmt.Fprintf(w, "  %s -> %s: %s\n", c.From, c.To, c.Services)
	}
	if len(changes) > most {
		fmt.Fprintf(w, "  and %d more, which --json lists\n", len(changes)-most)
	}
}
