package meshtypes

import (
	"net/netip"
	"time"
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
// Issuers store its JSON form.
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
// Issuers store its JSON form.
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
