package trust

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Chain is the certificate chain of a gateway: a delegation (intermediate CA) signed by the authority
// (root CA), and a certificate signed by the delegation. Each restricts what its parent allows.
type Chain struct {
	Delegation  *Delegation
	Certificate *Certificate
}

// Permissions is a bit set of what a gateway may do. A certificate has at most the permissions of its delegation.
type Permissions uint32

// MayRelay lets a gateway forward packets between two other gateways.
const MayRelay Permissions = 1

// Kind says what a delegation is for.
type Kind uint8

// The kinds of delegations.
const (
	KindIssuer       Kind = 1 // an issuer of the founder's organisation
	KindOrganisation Kind = 2 // an organisation that issues for its own sites
)

// Delegation is an intermediate CA certificate. It lets an issuing key sign certificates for some sites and some
// address ranges.
type Delegation struct {
	Kind Kind
	// Number identifies the organisation; see NumberOf. All issuers of an organisation have the same number, and a
	// renewal keeps the number. If grants overlap, the lower number wins; see Claim.
	Number       uint64
	Key          [32]byte       // the issuing key, an Ed25519 public key
	Organisation string         // empty for KindIssuer
	SitePrefix   string         // every site name must begin with this string; empty permits any name
	Ranges       []netip.Prefix // every grant must lie within one of these prefixes
	NotBefore    time.Time
	NotAfter     time.Time
	Permissions  Permissions
	Epoch        uint32      // the epoch of the authority key that signed the delegation
	raw          []byte      // the encoded object with its signature
	hash         [32]byte    // SHA-256 of raw
	object       wire.Object // raw, split for the check of the signature
	proposal     Proposal    // the body, split for the check of the endorsements of a multi-party root CA
}

// Grant is the right to announce a prefix and the prefixes within it.
type Grant struct {
	Prefix netip.Prefix
	Number uint64 // assigned by the issuer's ledger; if grants overlap, the lower number wins, see Claim
}

// Certificate binds an identity key to the name, the site and the grants of a gateway.
type Certificate struct {
	Gateway     string
	Site        string
	Identity    IdentityKey
	Grants      []Grant // ascending by prefix
	Generation  uint64  // at least 1; rises at each renewal or re-enrolment of the gateway name
	NotBefore   time.Time
	NotAfter    time.Time
	Serial      [16]byte
	Permissions Permissions
	Delegation  [32]byte // SHA-256 of the delegation object whose key signs the certificate
	Ticket      [16]byte // the ID of the ticket with which the gateway joined; zero if there is none
	// Origin is the identity with which the gateway joined, if the gateway has changed its identity since; otherwise zero.
	// A revocation of that first identity also revokes this certificate.
	Origin IdentityKey
	// Ephemeral marks a short-lived certificate that no ledger lists. Issuers do not renew it after it has expired.
	Ephemeral bool
	// Use says which use of a reusable ticket admitted the gateway. It is zero if that is not known.
	Use uint64
	// Address is the grant that is the gateway's own address from a pool, as opposed to a LAN. It is zero without a pool.
	Address netip.Prefix
	// Leaf marks a member that takes no part in gossip, and opens sessions on demand. It implies Ephemeral.
	Leaf   bool
	raw    []byte      // the encoded object with its signature
	hash   [32]byte    // SHA-256 of raw
	object wire.Object // raw, split for the check of the signature

	Exit    bool            // the gateway may carry the traffic of other sites to the internet
	Domains []string        // the DNS domains of the gateway's site: sorted, in lower case, without the final dot
	Changed map[Role]uint64 // the Unix time at which an issuer last granted or withdrew each role
}

// The field numbers of a delegation object (docs/dev/protocol.md, section 2).
const (
	delegationFieldKind         = 1
	delegationFieldNumber       = 2
	delegationFieldKey          = 3
	delegationFieldOrganisation = 4
	delegationFieldSitePrefix   = 5
	delegationFieldRanges       = 6
	delegationFieldNotBefore    = 7
	delegationFieldNotAfter     = 8
	delegationFieldPermissions  = 9
	delegationFieldEpoch        = 10
)

// The field numbers of a certificate object (docs/dev/protocol.md, section 2).
const (
	certFieldGateway     = 1
	certFieldSite        = 2
	certFieldIdentity    = 3
	certFieldGrants      = 4
	certFieldGeneration  = 5
	certFieldNotBefore   = 6
	certFieldNotAfter    = 7
	certFieldSerial      = 8
	certFieldPermissions = 9
	certFieldDelegation  = 10
	certFieldTicket      = 11
	certFieldOrigin      = 12
	certFieldEphemeral   = 13
	certFieldUse         = 14
	certFieldAddress     = 15
	certFieldLeaf        = 16
	certFieldRoles       = 17
)

// Limits of lists (docs/dev/protocol.md, section 2).
const (
	MaxGrants    = 64
	maxRanges    = 64
	MaxEndpoints = 8
)

// Tolerance is how far two clocks may differ (docs/security.md, Clocks).
const Tolerance = 2 * time.Hour

// EphemeralTolerance replaces Tolerance at the expiry of an ephemeral certificate. It is short, because the name and
// the address of that certificate cannot be reused until the tolerance has passed.
// The value is the clock skew that Kerberos accepts (RFC 4120, section 1.6).
const EphemeralTolerance = 5 * time.Minute

// AcceptedUntil returns the last time at which peers accept the certificate.
func (c *Certificate) AcceptedUntil() time.Time {
	if c.Ephemeral {
		return c.NotAfter.Add(EphemeralTolerance)
	}
	return c.NotAfter.Add(Tolerance)
}

// renewalAge is the longest time from NotBefore to the renewal.
const renewalAge = 15 * 24 * time.Hour

// RenewalDue returns when the holder asks for the next certificate: at half of the lifetime, or at renewalAge if that is sooner.
func (c *Certificate) RenewalDue() time.Time {
	return c.NotBefore.Add(min(c.NotAfter.Sub(c.NotBefore)/2, renewalAge))
}

// terms encodes the fields of the delegation, without endorsements or a signature.
func (d Delegation) terms() *wire.Writer {
	var w wire.Writer
	w.Uint8(delegationFieldKind, uint8(d.Kind))
	w.Uint64(delegationFieldNumber, d.Number)
	w.Field(delegationFieldKey, d.Key[:])
	w.Name(delegationFieldOrganisation, d.Organisation)
	w.Field(delegationFieldSitePrefix, []byte(d.SitePrefix))
	w.Field(delegationFieldRanges, wire.Prefixes(d.Ranges))
	w.Time(delegationFieldNotBefore, d.NotBefore)
	w.Time(delegationFieldNotAfter, d.NotAfter)
	w.Uint32(delegationFieldPermissions, uint32(d.Permissions))
	w.Uint32(delegationFieldEpoch, d.Epoch)
	return &w
}

// Sign returns the delegation as signed by the authority.
func (d Delegation) Sign(mesh MeshID, authority ed25519.PrivateKey) (*Delegation, error) {
	raw, err := encode(wire.Delegation, mesh, d.terms(), authority)
	if err != nil {
		return nil, wrap("delegation", err)
	}
	return DecodeDelegation(raw)
}

// DecodeDelegation reads a delegation object; no signature is checked.
func DecodeDelegation(raw []byte) (*Delegation, error) {
	raw = bytes.Clone(raw)
	o, err := wire.Decode(wire.Delegation, raw)
	if err != nil {
		return nil, err
	}
	d := &Delegation{raw: raw, hash: sha256.Sum256(raw), object: o}
	r := wire.NewReader(o.Body)
	d.Kind = Kind(r.Uint8(delegationFieldKind))
	d.Number = r.Uint64(delegationFieldNumber)
	r.RequiredFixed(delegationFieldKey, d.Key[:])
	d.Organisation = r.Name(delegationFieldOrganisation)
	d.SitePrefix = string(r.Field(delegationFieldSitePrefix))
	d.Ranges, err = wire.DecodePrefixes(r.Required(delegationFieldRanges), maxRanges)
	r.Fail(err)
	d.NotBefore = r.Time(delegationFieldNotBefore)
	d.NotAfter = r.Time(delegationFieldNotAfter)
	d.Permissions = Permissions(r.Uint32(delegationFieldPermissions))
	d.Epoch = r.Uint32(delegationFieldEpoch)
	d.proposal = cutProposal(o, r)
	r.Fail(d.checkForm())
	if err := r.Close(); err != nil {
		return nil, wrap("delegation", err)
	}
	return d, nil
}

// checkForm refuses invalid field values, and an organisation name that does not fit the kind of the delegation.
func (d *Delegation) checkForm() error {
	switch {
	case d.Kind != KindIssuer && d.Kind != KindOrganisation:
		return fmt.Errorf("%w: kind %d", ErrFormat, d.Kind)
	case (d.Kind == KindOrganisation) != (d.Organisation != ""):
		return fmt.Errorf("%w: kind %d with organisation %q", ErrFormat, d.Kind, d.Organisation)
	case d.Number == 0:
		return fmt.Errorf("%w: number 0", ErrFormat)
	case len(d.SitePrefix) > 63 || strings.Trim(d.SitePrefix, "abcdefghijklmnopqrstuvwxyz0123456789-.") != "":
		return fmt.Errorf("%w: site prefix %q", ErrFormat, d.SitePrefix)
	}
	return nil
}

// Raw returns the delegation object; do not change it.
func (d *Delegation) Raw() []byte { return d.raw }

// Sign returns the certificate as signed by the key of delegation d.
func (c Certificate) Sign(mesh MeshID, d *Delegation, issuer ed25519.PrivateKey) (*Certificate, error) {
	c.Delegation = d.hash
	var w wire.Writer
	w.Name(certFieldGateway, c.Gateway)
	w.Name(certFieldSite, c.Site)
	w.Field(certFieldIdentity, c.Identity[:])
	var grants []byte
	for _, g := range c.Grants {
		grants = wire.AppendPrefix(grants, g.Prefix)
		grants = binary.BigEndian.AppendUint64(grants, g.Number)
	}
	w.Field(certFieldGrants, grants)
	w.Uint64(certFieldGeneration, c.Generation)
	w.Time(certFieldNotBefore, c.NotBefore)
	w.Time(certFieldNotAfter, c.NotAfter)
	w.Field(certFieldSerial, c.Serial[:])
	w.Uint32(certFieldPermissions, uint32(c.Permissions))
	w.Field(certFieldDelegation, c.Delegation[:])
	if c.Ticket != [16]byte{} {
		w.Optional(certFieldTicket, c.Ticket[:])
	}
	if c.Origin != (IdentityKey{}) {
		w.Optional(certFieldOrigin, c.Origin[:])
	}
	if c.Ephemeral {
		w.Optional(certFieldEphemeral, []byte{1})
	}
	if c.Use != 0 {
		w.Optional(certFieldUse, binary.BigEndian.AppendUint64(nil, c.Use))
	}
	if c.Address.IsValid() {
		w.Optional(certFieldAddress, wire.AppendPrefix(nil, c.Address))
	}
	if c.Leaf {
		// The field is critical, because a gateway that does not know leaves would gossip their records.
		w.Uint8(certFieldLeaf, 1)
	}
	w.Optional(certFieldRoles, c.encodeRoles())
	raw, err := encode(wire.Certificate, mesh, &w, issuer)
	if err != nil {
		return nil, wrap("certificate", err)
	}
	return DecodeCertificate(raw)
}

// DecodeCertificate reads a certificate object; no signature is checked.
func DecodeCertificate(raw []byte) (*Certificate, error) {
	raw = bytes.Clone(raw)
	o, err := wire.Decode(wire.Certificate, raw)
	if err != nil {
		return nil, err
	}
	c := &Certificate{raw: raw, hash: sha256.Sum256(raw), object: o}
	r := wire.NewReader(o.Body)
	c.Gateway = r.RequiredName(certFieldGateway)
	c.Site = r.RequiredName(certFieldSite)
	r.RequiredFixed(certFieldIdentity, c.Identity[:])
	c.Grants, err = decodeGrants(r.Field(certFieldGrants))
	r.Fail(err)
	c.Generation = r.Uint64(certFieldGeneration)
	if c.Generation == 0 {
		r.Fail(fmt.Errorf("%w: generation 0", ErrFormat))
	}
	c.NotBefore = r.Time(certFieldNotBefore)
	c.NotAfter = r.Time(certFieldNotAfter)
	r.RequiredFixed(certFieldSerial, c.Serial[:])
	c.Permissions = Permissions(r.Uint32(certFieldPermissions))
	r.RequiredFixed(certFieldDelegation, c.Delegation[:])
	r.OptionalNonZero(certFieldTicket, c.Ticket[:])
	r.OptionalNonZero(certFieldOrigin, c.Origin[:])
	var ephemeral [1]byte // any value but zero means true
	c.Ephemeral = r.OptionalNonZero(certFieldEphemeral, ephemeral[:])
	var use [8]byte
	if r.OptionalNonZero(certFieldUse, use[:]) {
		c.Use = binary.BigEndian.Uint64(use[:])
	}
	address, err := wire.DecodePrefixes(r.Optional(certFieldAddress), 1)
	r.Fail(err)
	if len(address) == 1 {
		c.Address = address[0]
	}
	leafFlag := r.Uint8(certFieldLeaf)
	c.Leaf = leafFlag != 0
	validLeaf := leafFlag == 1 && c.Ephemeral && c.Permissions == 0 && !c.grantsLAN()
	if c.Leaf && !validLeaf {
		r.Fail(fmt.Errorf("%w: a leaf is ephemeral, does not relay, and is granted only its own address", ErrFormat))
	}
	r.Fail(c.decodeRoles(r.Optional(certFieldRoles)))
	if err := r.Close(); err != nil {
		return nil, wrap("certificate", err)
	}
	return c, nil
}

// grantsLAN reports whether the certificate grants anything but the gateway's own single address.
func (c *Certificate) grantsLAN() bool {
	return slices.ContainsFunc(c.Grants, func(g Grant) bool { return g.Prefix != c.Address || !g.Prefix.IsSingleIP() })
}

// decodeGrants reads a list of prefix ‖ grant number u64, which must be strictly ascending by prefix.
func decodeGrants(b []byte) ([]Grant, error) {
	var out []Grant
	for len(b) > 0 {
		p, rest, err := wire.CutPrefix(b)
		if err != nil {
			return nil, err
		}
		if len(rest) < 8 {
			return nil, fmt.Errorf("%w: grant cut short", ErrFormat)
		}
		if n := len(out); n > 0 && wire.ComparePrefixes(out[n-1].Prefix, p) >= 0 {
			return nil, fmt.Errorf("%w: grant %v after %v", ErrFormat, p, out[n-1].Prefix)
		}
		if len(out) == MaxGrants {
			return nil, fmt.Errorf("%w: more than %d grants", ErrFormat, MaxGrants)
		}
		out = append(out, Grant{Prefix: p, Number: binary.BigEndian.Uint64(rest)})
		b = rest[8:]
	}
	return out, nil
}

// Raw returns the certificate object; do not change it.
func (c *Certificate) Raw() []byte { return c.raw }

// Prefixes returns the prefixes of the grants.
func (c *Certificate) Prefixes() (out []netip.Prefix) {
	for _, g := range c.Grants {
		out = append(out, g.Prefix)
	}
	return out
}

// DecodeChain reads a delegation and a certificate; nothing is verified.
func DecodeChain(delegation, certificate []byte) (Chain, error) {
	d, err := DecodeDelegation(delegation)
	if err != nil {
		return Chain{}, err
	}
	c, err := DecodeCertificate(certificate)
	if err != nil {
		return Chain{}, err
	}
	return Chain{Delegation: d, Certificate: c}, nil
}

// Key returns a hash of the exact bytes of the chain, as the key for caches of verified chains.
func (ch Chain) Key() [32]byte {
	return sha256.Sum256(append(append([]byte(nil), ch.Delegation.hash[:]...), ch.Certificate.hash[:]...))
}

// SameOrganisation reports whether two delegations belong to the same organisation, and therefore issue for the same gateways.
// It does not compare the keys: each issuer of an organisation has its own key, but all have the same Number.
func (d *Delegation) SameOrganisation(other *Delegation) bool {
	return d.Number == other.Number && d.Organisation == other.Organisation
}

// Claim decides which of two overlapping grants of different sites owns the addresses. Every gateway compares the same
// values, and so picks the same winner. A grant within a delegated range wins, then the lower delegation number, then
// the lower grant number, and then the smaller hash (docs/security.md, Prefix ownership).
type Claim struct {
	Delegation uint64   // Delegation.Number
	Grant      uint64   // Grant.Number
	Hash       [32]byte // SHA-256 of the certificate object
	Delegated  bool     // the grant lies within a range that the root CA has delegated to an organisation
}

// Claim returns the part of a claim that all grants under d have in common.
func (d *Delegation) Claim() Claim {
	return Claim{Delegation: d.Number, Delegated: d.Kind == KindOrganisation}
}

// Claim returns the claim of g, which is a grant of the chain's certificate.
func (ch Chain) Claim(g Grant) Claim {
	claim := ch.Delegation.Claim()
	claim.Grant = g.Number
	claim.Hash = ch.Certificate.hash
	return claim
}

// Before reports whether a wins over b. The founder's issuers have no range limit, so their grants come last.
func (a Claim) Before(b Claim) bool {
	if a.Delegated != b.Delegated {
		return a.Delegated
	}
	if a.Delegation != b.Delegation {
		return a.Delegation < b.Delegation
	}
	if a.Grant != b.Grant {
		return a.Grant < b.Grant
	}
	return bytes.Compare(a.Hash[:], b.Hash[:]) < 0
}
