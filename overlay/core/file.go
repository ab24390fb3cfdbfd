package core

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/acl"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
)

// Errors of Trust.ApplyFile. Test with errors.Is.
var (
	// ErrStaleFile says that a file would undo changes that were made since its base.
	ErrStaleFile = acl.ErrStaleFile

	// ErrNotReviewed says that FileOptions.Reviewed is not the ID of the present plan.
	ErrNotReviewed = acl.ErrNotReviewed
)

// FilePlan is what ApplyFile would do. JSON-stable.
type FilePlan struct {
	DocumentPlan
	ID     string   `json:"id"`
	Before Document `json:"before"`
	// NeedsConsent says that ApplyFile requires ID in FileOptions.Reviewed. It is set in these cases:
	//   - The file revokes, withdraws or cancels something, or adds a signer.
	//   - Readmitted or Misspelt is not empty.
	//   - The file undoes a change of another file in the same working copy.
	//   - The issuer does not know the file's base.
	NeedsConsent bool `json:"needsConsent,omitempty"`
	// Reversals are the changes since the file's base that the file would undo. ApplyFile refuses such a file as stale.
	// To undo these changes on purpose, replace the base of the file with Base.
	Reversals []string `json:"reversals,omitempty"`
	Base      string   `json:"base"`

	Appointed      []string          `json:"appointed,omitempty"` // members that become issuers and signers
	Cancelled      []TicketStatus    `json:"cancelled,omitempty"`
	RevokedMembers []Member          `json:"revokedMembers,omitempty"`
	DeletedPools   []string          `json:"deletedPools,omitempty"`
	Withdrawn      []DeclaredGateway `json:"withdrawn,omitempty"`  // what each gateway loses
	Granted        []DeclaredGateway `json:"granted,omitempty"`    // what each gateway gains
	Tickets        []TicketStatus    `json:"tickets,omitempty"`    // to be made; they have no ID and no expiry yet
	Readmitted     []string          `json:"readmitted,omitempty"` // revoked gateways that get a ticket
	Misspelt       []string          `json:"misspelt,omitempty"`   // names in new deny rules that match nothing
}

// AppliedFile is what ApplyFile has committed.
type AppliedFile struct {
	// Tickets and Grants take effect when Policy.Applying is empty again.
	Tickets []Ticket
	Grants  []Widened
}

// ExportFile returns the file that describes this gateway's organisation now. Errors: ErrNotIssuer, or that this gateway
// lacks the current policy.
func (t *Trust) ExportFile(ctx context.Context) (OrganisationFile, error) {
	return t.m.acl.Export(ctx)
}

// OutsideFile describes the settings that affect access but that no organisation file sets. These are the attached peers
// and the local rules of the organisation's gateways, the further grants of pools, and the bindings of the ACL.
// A binding ties a site or prefix in an allow rule to its present holder. The lines are for people.
func (t *Trust) OutsideFile(ctx context.Context) []string { return t.m.acl.OutsideFile(ctx) }

// DescribeAttached sets the function that names this gateway's attached peers for OutsideFile, one in each line.
func (t *Trust) DescribeAttached(lines func() []string) { t.m.acl.SetAttachedDescriber(lines) }

// PlanFile returns what ApplyFile would do, by applying the file to a copy of the issuer's state. It ends early with ctx.
//
// Errors: those of PlanDocument, and those with which the single commands would refuse a grant, a ticket or a removal.
func (t *Trust) PlanFile(ctx context.Context, f OrganisationFile, opts FileOptions) (FilePlan, error) {
	file, err := normaliseFile(f)
	if err := cmp.Or(err, checkFileOptions(opts)); err != nil {
		return FilePlan{}, err
	}
	p, err := t.m.acl.PlanFile(ctx, file, opts)
	if err != nil {
		return FilePlan{}, err
	}
	return FilePlan{
		DocumentPlan: p.DocumentPlan, ID: p.ID, Before: p.Before, NeedsConsent: p.NeedsConsent,
		Reversals: p.Reversals, Base: p.Base.String(), Appointed: p.Appointed, Readmitted: p.Readmitted, Misspelt: p.Misspelt,
		Cancelled:      p.Cancelled,
		RevokedMembers: ca.WithoutKeys(p.Difference.Removed),
		DeletedPools:   convert(p.DeletedPools, declared.SitePool.String),
		Withdrawn:      p.Withdrawn,
		Granted:        p.Granted,
		Tickets:        convert(p.Tickets, plannedTicket),
	}, nil
}

// ApplyFile commits the plan of a file as one transaction. After an error nothing has changed. Otherwise the issuer
// carries out all of the plan, also after a restart. The issuer first withdraws what the file removes, and then signs the
// Document. It adds grants and tickets once the running gateways enforce the rules. Policy shows the progress.
//
// Errors: those of PlanFile, ErrStaleFile, ErrNotReviewed, or that of the store.
func (t *Trust) ApplyFile(ctx context.Context, f OrganisationFile, opts FileOptions) (AppliedFile, error) {
	file, err := normaliseFile(f)
	if err := cmp.Or(err, checkFileOptions(opts)); err != nil {
		return AppliedFile{}, err
	}
	p, err := t.m.acl.ApplyFile(ctx, file, opts)
	out := AppliedFile{Grants: p.Grants}
	for _, ticket := range p.NewTickets {
		wrapped, _ := wrapTicket(ticket, nil) // fails only if it is given an error
		out.Tickets = append(out.Tickets, wrapped)
	}
	return out, err
}

// CompareFiles checks a file without a mesh or a key, and returns its differences to an earlier file. It knows of other
// organisations only what the files say. The error names a syntax error, a name that matches no site, or a failed test.
func CompareFiles(ctx context.Context, before, after OrganisationFile, beforeSource, afterSource FileSource) (FileComparison, error) {
	old, errOld := normaliseFile(before)
	next, errNext := normaliseFile(after)
	if err := cmp.Or(errOld, errNext); err != nil {
		return FileComparison{}, err
	}
	return declared.Compare(ctx, acl.Declared(old), acl.Declared(next), beforeSource, afterSource)
}

func checkFileOptions(o FileOptions) error {
	if o.ConfirmWithin < 0 || o.TTL < 0 {
		return fmt.Errorf("time to confirm %v, and lifetime of tickets %v: want zero or more", o.ConfirmWithin, o.TTL)
	}
	return nil
}

// normaliseFile validates f and returns a copy in which a pool without a name has the name of its site, and leaves are ephemeral.
func normaliseFile(f OrganisationFile) (OrganisationFile, error) {
	f.Sites = slices.Clone(f.Sites)
	for i, s := range f.Sites {
		f.Sites[i].Gateways = slices.Clone(s.Gateways)
		f.Sites[i].Pools = convert(s.Pools, func(p DeclaredPool) DeclaredPool {
			p.Name = cmp.Or(p.Name, s.Name)
			p.Ephemeral = p.Ephemeral || p.Leaf
			return p
		})
	}
	_, err := declared.ParseBase(f.Base)
	return f, cmp.Or(err, checkImports(f.Imports), declared.Check(f.Sites))
}

// plannedTicket describes a ticket that a plan would make. The ticket has no ID and no expiry yet.
func plannedTicket(r TicketRequest) TicketStatus {
	t := TicketStatus{
		Gateway: r.Gateway, Site: r.Site, Prefixes: r.Prefixes, Uses: r.Uses, Ephemeral: r.Ephemeral, Leaf: r.Leaf,
		Relay: r.Relay, Exit: r.Exit, Domains: r.Domains, Pooled: r.Pool.IsValid(),
	}
	if t.Pooled {
		t.Prefixes = []netip.Prefix{r.Pool}
	}
	return t
}
