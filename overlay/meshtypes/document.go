package meshtypes

import "net/netip"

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
	// Imports are the prefixes and domains of other organisations that members use.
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
