package core

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/acl"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// Errors of Trust.ApplyFile. Test with errors.Is.
var (
	// ErrStaleFile says that a file would undo changes that were made since its base.
	ErrStaleFile = acl.ErrStaleFile

	// ErrNotReviewed says that FileOptions.Reviewed is not the ID of the present plan.
	ErrNotReviewed = acl.ErrNotReviewed
)

// OrganisationFile is a Document together with the members of the organisation (docs/reference/organisation-file.md). JSON-stable.
//
// It lets an operator manage an organisation declaratively. Trust.ExportFile describes the present state, the operator
// edits the file, Trust.PlanFile shows the difference, and Trust.ApplyFile changes the organisation to match the file.
//
// Two operators may edit their own exports, and the second file would then undo the changes of the first. A file
// therefore names its base, the version of the organisation at the export. ApplyFile refuses a file as stale if the file
// would undo a change that was made from elsewhere since that base.
type OrganisationFile struct {
	Document
	// Sites has all permanent gateways and all pools. Nil says nothing about membership.
	Sites []DeclaredSite `json:"sites"`
	// Base is the version from which the file was made. A file without a base is never refused as stale.
	Base string `json:"base,omitempty"`
}

// DeclaredSite has the permanent gateways and the pools of one site. JSON-stable.
type DeclaredSite struct {
	Name     string            `json:"name"`
	Gateways []DeclaredGateway `json:"gateways,omitempty"`
	Pools    []DeclaredPool    `json:"pools,omitempty"`
}

// DeclaredGateway is a permanent member, or a ticket for such a member. Its roles are as in Roles. JSON-stable.
type DeclaredGateway struct {
	Name     string         `json:"name"`
	Prefixes []netip.Prefix `json:"prefixes,omitempty"`
	Relay    bool           `json:"relay,omitempty"`
	Exit     bool           `json:"exit,omitempty"`
	Domains  []string       `json:"domains,omitempty"`
}

// Roles returns the roles of the gateway.
func (g DeclaredGateway) Roles() Roles { return Roles{g.Relay, g.Exit, g.Domains} }

// DeclaredPool admits the members of reusable or ephemeral tickets, as in TicketRequest. JSON-stable.
type DeclaredPool struct {
	Name      string       `json:"name"`            // how the names of its members begin
	Prefix    netip.Prefix `json:"prefix,omitzero"` // zero: its members get no address from a pool
	Ephemeral bool         `json:"ephemeral,omitempty"`
	Leaf      bool         `json:"leaf,omitempty"`
}

// FileSource says where an OrganisationFile was read, for messages. JSON-stable.
type FileSource struct {
	File    string `json:"file,omitempty"`
	ACLLine int    `json:"aclLine,omitempty"` // the line of File at which the ACL begins; zero counts from the ACL's first line
}

// FileOptions say how an OrganisationFile is applied. JSON-stable.
type FileOptions struct {
	Source FileSource `json:"source,omitzero"`
	// Copy names the working copy of the file, such as its user and directory. Changes that were applied with the same Copy
	// and from the same export do not make a file stale. An operator can thus edit and apply one export many times.
	Copy string `json:"copy,omitempty"`
	// Origin distinguishes the files of one Copy, for example by their file names. A file needs consent to undo a change
	// that came from another Origin.
	Origin string `json:"origin,omitempty"`
	// ConfirmWithin, unless it is zero, rolls the file back as SetPolicyUnconfirmed does. New signers wait for the confirmation.
	ConfirmWithin time.Duration `json:"confirmWithinNanos,omitempty"`
	// TakeOver is as in DocumentOptions.
	TakeOver bool `json:"takeOver,omitempty"`
	// NewTickets replaces the open tickets of single gateways, and the expired tickets of pools.
	NewTickets bool `json:"newTickets,omitempty"`
	// TTL is the lifetime of the new tickets; zero means DefaultTicketTTL.
	TTL time.Duration `json:"ttlNanos,omitempty"`
	// Reviewed is the ID of the FilePlan that the operator has seen. It is required if that plan has NeedsConsent.
	Reviewed string `json:"reviewed,omitempty"`
}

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
	f, err := t.m.acl.Export(ctx)
	if err != nil {
		return OrganisationFile{}, err
	}
	return OrganisationFile{Document: publicDocument(f.Document), Sites: convert(f.Sites, publicSite), Base: f.Base.String()}, nil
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
	file, err := f.internal()
	if err := cmp.Or(err, opts.check()); err != nil {
		return FilePlan{}, err
	}
	p, err := t.m.acl.PlanFile(ctx, file, opts.internal())
	if err != nil {
		return FilePlan{}, publicError(err)
	}
	gateway := func(g declared.Gateway) DeclaredGateway { return DeclaredGateway(g) }
	return FilePlan{
		DocumentPlan: publicPlan(p.Plan), ID: p.ID, Before: publicDocument(p.Before), NeedsConsent: p.NeedsConsent,
		Reversals: p.Reversals, Base: p.Base.String(), Appointed: p.Appointed, Readmitted: p.Readmitted, Misspelt: p.Misspelt,
		Cancelled:      convert(p.Cancelled, publicTicketStatus),
		RevokedMembers: convert(p.Difference.Removed, publicMember),
		DeletedPools:   convert(p.DeletedPools, declared.SitePool.String),
		Withdrawn:      convert(p.Withdrawn, gateway),
		Granted:        convert(p.Granted, gateway),
		Tickets:        convert(p.Tickets, plannedTicket),
	}, nil
}

// ApplyFile commits the plan of a file as one transaction. After an error nothing has changed. Otherwise the issuer
// carries out all of the plan, also after a restart. The issuer first withdraws what the file removes, and then signs the
// Document. It adds grants and tickets once the running gateways enforce the rules. Policy shows the progress.
//
// Errors: those of PlanFile, ErrStaleFile, ErrNotReviewed, or that of the store.
func (t *Trust) ApplyFile(ctx context.Context, f OrganisationFile, opts FileOptions) (AppliedFile, error) {
	file, err := f.internal()
	if err := cmp.Or(err, opts.check()); err != nil {
		return AppliedFile{}, err
	}
	p, err := t.m.acl.ApplyFile(ctx, file, opts.internal())
	var out AppliedFile
	for _, ticket := range p.NewTickets {
		public, _ := publicTicket(ticket, nil) // fails only if it is given an error
		out.Tickets = append(out.Tickets, public)
	}
	for _, change := range p.Grants {
		public, _ := publicChange(change, nil) // fails only if it is given an error
		out.Grants = append(out.Grants, public)
	}
	return out, publicError(err)
}

// FileComparison is the result of CompareFiles.
type FileComparison struct {
	Changes     []string
	Connections []ConnectionChange
	Warnings    []string
	Digest      string // as in DocumentPlan
}

// CompareFiles checks a file without a mesh or a key, and returns its differences to an earlier file. It knows of other
// organisations only what the files say. The error names a syntax error, a name that matches no site, or a failed test.
func CompareFiles(ctx context.Context, before, after OrganisationFile, beforeSource, afterSource FileSource) (FileComparison, error) {
	old, errOld := before.internal()
	next, errNext := after.internal()
	if err := cmp.Or(errOld, errNext); err != nil {
		return FileComparison{}, err
	}
	c, err := declared.Compare(ctx, old.Declared(), next.Declared(), declared.Source(beforeSource), declared.Source(afterSource))
	return FileComparison{convert(c.Changes, declared.Change.String), publicConnections(c.Connections), c.Warnings, c.Digest}, err
}

// Closed returns the Document with "default: deny". Unless the Document has imports, the result imports only private
// prefixes and the domain internal from other organisations.
func (d Document) Closed() Document {
	d.DefaultDeny = true
	if d.Imports == nil {
		d.Imports = convert(policy.Closed().Imports, func(i policy.Import) Import { return Import(i) })
	}
	return d
}

func (o FileOptions) check() error {
	if o.ConfirmWithin < 0 || o.TTL < 0 {
		return fmt.Errorf("time to confirm %v, and lifetime of tickets %v: want zero or more", o.ConfirmWithin, o.TTL)
	}
	return nil
}

func (o FileOptions) internal() acl.FileOptions {
	return acl.FileOptions{
		Source: declared.Source(o.Source), Copy: o.Copy, Origin: o.Origin, ConfirmWithin: o.ConfirmWithin,
		TakeOver: o.TakeOver, NewTickets: o.NewTickets, TTL: o.TTL, Reviewed: o.Reviewed,
	}
}

// internal validates f and converts it to its internal form.
func (f OrganisationFile) internal() (acl.File, error) {
	out := acl.File{Document: f.Document.internal()}
	if f.Sites != nil { // nil says nothing about membership, unlike an empty list
		out.Sites = append([]declared.Site{}, convert(f.Sites, DeclaredSite.internal)...)
	}
	var err error
	out.Base, err = declared.ParseBase(f.Base)
	return out, cmp.Or(err, checkImports(f.Imports), declared.Check(out.Sites))
}

// internal converts s to its internal form. A pool without a name gets the name of the site, and leaves are ephemeral.
func (s DeclaredSite) internal() declared.Site {
	return declared.Site{
		Name:     s.Name,
		Gateways: convert(s.Gateways, func(g DeclaredGateway) declared.Gateway { return declared.Gateway(g) }),
		Pools: convert(s.Pools, func(p DeclaredPool) declared.Pool {
			return declared.Pool{Name: cmp.Or(p.Name, s.Name), Prefix: p.Prefix, Ephemeral: p.Ephemeral || p.Leaf, Leaf: p.Leaf}
		}),
	}
}

func publicSite(s declared.Site) DeclaredSite {
	return DeclaredSite{
		Name:     s.Name,
		Gateways: convert(s.Gateways, func(g declared.Gateway) DeclaredGateway { return DeclaredGateway(g) }),
		Pools:    convert(s.Pools, func(p declared.Pool) DeclaredPool { return DeclaredPool(p) }),
	}
}

// plannedTicket describes a ticket that a plan would make. The ticket has no ID and no expiry yet.
func plannedTicket(r ca.TicketRequest) TicketStatus {
	t := TicketStatus{
		Gateway: r.Gateway, Site: r.Site, Prefixes: r.Prefixes, Uses: r.Uses, Ephemeral: r.Ephemeral, Leaf: r.Leaf,
		Relay: r.Relay, Exit: r.Exit, Domains: r.Domains, Pooled: r.Pool.IsValid(),
	}
	if t.Pooled {
		t.Prefixes = []netip.Prefix{r.Pool}
	}
	return t
}
