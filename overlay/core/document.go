package core

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/acl"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// ErrNotSigner says that this gateway is an issuer, but that the Document of its organisation does not list it.
var ErrNotSigner = trust.ErrNotSigner

// Document is the access policy that an organisation signs, and that all its members obey: the ACL, the default for other
// organisations, the import filter, and the list of signers (docs/reference/organisation-file.md). JSON-stable.
//
// Trust.ApplyFile changes it. A signer that the new version leaves out loses its issuing key.
type Document struct {
	Organisation string `json:"organisation"`
	// Issuers may sign the next version.
	Issuers []Signer `json:"issuers"`
	// DefaultDeny denies connections from other organisations if no rule matches.
	DefaultDeny bool `json:"defaultDeny"`
	// Imports are the prefixes and domains of other organisations that members use. Nil means all, and empty means none.
	Imports []Import `json:"imports"`
	// ACL is the text of the Policy.
	ACL string `json:"acl"`
}

// Signer is an issuer in a Document. JSON-stable.
type Signer struct {
	Gateway string `json:"gateway"`
	// Key is the beginning of its first issuing key, 32 hex digits. Empty means any issuer with that name.
	Key string `json:"key,omitempty"`
}

// DocumentOptions say how a Document is planned. JSON-stable.
type DocumentOptions struct {
	// TakeOver lets an issuer sign although it is not a signer. Only the members that list this issuer in
	// Config.PolicySigners accept the result.
	TakeOver bool `json:"takeOver,omitempty"`
	// Members, unless it is nil, has all members that the organisation will have. These members then replace the present
	// members in the tests of the ACL, in DocumentPlan.Connections, and when allow rules are bound to the holders of their
	// sites and prefixes. Members changes no membership; the caller does that through Issuer.
	Members []DeclaredMember `json:"members,omitempty"`
}

// DeclaredMember is a gateway or a pool in DocumentOptions. JSON-stable.
type DeclaredMember struct {
	Gateway  string         `json:"gateway,omitempty"` // empty for a pool
	Site     string         `json:"site"`
	Prefixes []netip.Prefix `json:"prefixes,omitempty"`
	Exit     bool           `json:"exit,omitempty"`
	Domains  []string       `json:"domains,omitempty"`
}

// internal validates the prefixes of the members, and converts o to its internal form.
func (o DocumentOptions) internal() (acl.Options, error) {
	out := acl.Options{TakeOver: o.TakeOver}
	for _, m := range o.Members {
		for _, p := range m.Prefixes {
			if !p.IsValid() || p != p.Masked() {
				return out, fmt.Errorf("prefix %v of site %.70q: want a network address and its length", p, m.Site)
			}
		}
		out.Members = append(out.Members, acl.Member(m))
	}
	return out, nil
}

// DocumentPlan is what signing a Document would do. JSON-stable.
type DocumentPlan struct {
	First       bool               `json:"first,omitempty"`    // the organisation has no Document yet
	Signs       bool               `json:"signs,omitempty"`    // a new version of the ACL, the default and the imports is signed
	Added       []Signer           `json:"added,omitempty"`    // the issuers that become signers
	Revoked     []Signer           `json:"revoked,omitempty"`  // the signers that lose their issuing keys
	Removed     []string           `json:"removed,omitempty"`  // the gateways that use those keys, and so leave the mesh
	Waiting     []string           `json:"waiting,omitempty"`  // listed gateways that are not issuers yet
	Unlisted    []string           `json:"unlisted,omitempty"` // issuers that the Document leaves out, and that stay issuers
	Reason      string             `json:"reason,omitempty"`   // explains Signs
	Digest      string             `json:"digest"`             // the SHA-256 in the audit event of this version
	Connections []ConnectionChange `json:"connections,omitempty"`
	Warnings    []string           `json:"warnings,omitempty"`
}

// ConnectionChange describes connections whose verdict changes. Its texts are for people. JSON-stable.
type ConnectionChange struct {
	Allow    bool   `json:"allow"` // the new verdict
	From     string `json:"from"`
	To       string `json:"to"`
	Services string `json:"services"`
}

// Document returns the Document of this gateway's organisation. If there is none, it returns a Document that allows and
// denies the same connections as the organisation does now. Errors: ErrNotIssuer.
func (t *Trust) Document(ctx context.Context) (Document, error) {
	d, err := t.m.acl.Document(ctx)
	return publicDocument(d), err
}

// publicDocument converts d from its internal form, in which Boundary holds DefaultDeny and Imports.
func publicDocument(d acl.Document) Document {
	out := Document{Organisation: d.Organisation, Issuers: publicSigners(d.Issuers), DefaultDeny: d.Boundary.Deny, ACL: d.ACL}
	if d.Boundary.Imports != nil { // nil imports everything, and empty imports nothing
		out.Imports = append([]Import{}, convert(d.Boundary.Imports, func(i policy.Import) Import { return Import(i) })...)
	}
	return out
}

// PlanDocument validates a Document and changes nothing. Errors: ErrNotIssuer, ErrNotSigner, ErrRemovesItself, ErrClosed,
// those of CheckPolicy, or what else is wrong with the Document.
func (t *Trust) PlanDocument(ctx context.Context, d Document, opts DocumentOptions) (DocumentPlan, error) {
	options, err := opts.internal()
	if err := cmp.Or(err, checkImports(d.Imports)); err != nil {
		return DocumentPlan{}, err
	}
	p, err := t.m.acl.PlanDocument(ctx, d.internal(), options)
	return publicPlan(p), err
}

func publicPlan(p acl.Plan) DocumentPlan {
	return DocumentPlan{
		First:       p.First,
		Signs:       p.Signs,
		Added:       publicSigners(p.Added),
		Revoked:     publicSigners(p.Revoked),
		Removed:     p.Removed,
		Waiting:     p.Waiting,
		Unlisted:    p.Unlisted,
		Reason:      p.Reason,
		Digest:      p.Digest,
		Connections: publicConnections(p.Connections),
		Warnings:    p.Warnings,
	}
}

func publicConnections(changes []policy.Change) []ConnectionChange {
	return convert(changes, func(c policy.Change) ConnectionChange { return ConnectionChange(c) })
}

// RevokeIssuer revokes the issuing keys of another gateway of this organisation, and with them that gateway. The members
// that this gateway knows keep their certificates. Call Issuer.Remove afterwards, which frees the name and the prefixes.
//
// Errors: ErrNotIssuer, ErrNotSigner, ErrRemovesItself, ErrUnknownGateway, ErrClosed, or that of the store.
func (t *Trust) RevokeIssuer(ctx context.Context, gateway string) error {
	return t.m.acl.RevokeIssuer(ctx, gateway)
}

func (d Document) internal() acl.Document {
	out := acl.Document{Organisation: d.Organisation, ACL: d.ACL, Boundary: policy.Boundary{Deny: d.DefaultDeny}}
	out.Issuers = convert(d.Issuers, func(s Signer) acl.Issuer { return acl.Issuer(s) })
	if d.Imports != nil { // nil imports everything, and empty imports nothing
		out.Boundary.Imports = append([]policy.Import{}, convert(d.Imports, func(i Import) policy.Import { return policy.Import(i) })...)
	}
	return out
}

func publicSigners(issuers []acl.Issuer) []Signer {
	return convert(issuers, func(i acl.Issuer) Signer { return Signer(i) })
}
