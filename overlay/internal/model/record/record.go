// Package record has the signed announcements that gateways gossip: codec, verification, and the store
// of accepted records (docs/dev/protocol.md, section 2).
//
// Each gateway signs a Record with its certificate chain, keys, endpoints and routes, and signs a new Record after each
// change. A Book keeps the newest record of every gateway.
//
// Terms:
//   - A book replicates a record if it synchronises that record with the books of its peers.
//   - The directory is the separate Book with the records of leaves.
//
// The package is pure: times are arguments, and it performs no I/O.
package record

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Record is the signed announcement of a gateway. A decoded Record is immutable.
type Record struct {
	Chain             trust.Chain
	WireGuard         trust.ExchangeKey // the gateway's public WireGuard key
	Link              trust.ExchangeKey // the gateway's public link key, from which the keys of probes and gossip are derived
	Endpoints         []netip.AddrPort  // best first, at most 8
	EndpointNames     []string          // host names with a port, not validated; at most MaxEndpointNames
	Routes            []meshtypes.Route // ascending by prefix, at most 64
	Capabilities      Capabilities
	Sequence          uint64            // 1 to MaxSequence; see Order
	Left              bool              // the gateway has left the mesh; the record then has no routes and no endpoints
	PreviousWireGuard trust.ExchangeKey // zero except during a key change
	PreviousLink      trust.ExchangeKey // zero except during a key change
	Software          string
	TLS               uint16            // the TCP port on which the gateway accepts other gateways over TLS; 0 if there is none
	IssuerProof       []byte            // only of an issuer: a signature by its issuing key, which proves that it holds that key
	Policy            trust.PolicyStamp // the version of the ACL that the gateway follows, or has lost in a restore; zero if none
	Names             [32]byte          // SHA-256 of the host names that the gateway publishes; zero if there are none
	Attached          []Attached        // at most MaxAttached
	PeerKeys          PeerKeys          // the revoked and readmitted keys of the gateway's attached peers
	Clients           []Client          // the OpenVPN clients that the gateway's ACL names; at most MaxClients
	NextHops          []netip.Addr      // the gateway's LAN addresses, through which Attached are reached; at most MaxNextHops
	Homes             []trust.GatewayID // only of a leaf: the gateways that forward calls to the leaf; at most MaxHomes
	Pools             []netip.Prefix    // only of an issuer: the address pools of its leaf tickets, ascending; at most MaxPools
	Signers           SignerDigests     // identifies the signer lists that the gateway has; zero if there are none
	Boot              trust.BootID      // the run that has signed the record; zero for a gateway of 0.6.0

	// Sign ignores the following fields. Decode sets Raw and BodyHash, and verification sets ID, Overlay and Issues.

	ID          trust.GatewayID
	Overlay     netip.Addr
	Issues      bool     // IssuerProof is valid, so the gateway is an issuer
	Raw         []byte   // the whole object
	BodyHash    [32]byte // SHA-256 of the body
	object      wire.Object
	sum         [32]byte // SHA-256 of Raw, set by the book
	contentHash [32]byte // see hashContent
}

// The field numbers of a record object (docs/dev/protocol.md, section 2).
const (
	fieldDelegation        = 1
	fieldCertificate       = 2
	fieldWireGuard         = 3
	fieldLink              = 4
	fieldEndpoints         = 5
	fieldRoutes            = 6
	fieldCapabilities      = 7
	fieldSequence          = 8
	fieldFlags             = 9
	fieldPreviousWireGuard = 10
	fieldPreviousLink      = 11
	fieldSoftware          = 12
	fieldTLS               = 13
	fieldIssuerProof       = 14
	fieldPolicy            = 15
	fieldNames             = 20
	fieldAttached          = 21
	fieldNextHops          = 22
	fieldHomes             = 23
	fieldPools             = 30
	fieldSigners           = 44
	fieldPeerKeys          = 48
	fieldClients           = 52
	fieldEndpointNames     = 56
	fieldBoot              = 60
)

// flagLeft is the bit of fieldFlags for Record.Left.
const flagLeft = 1

// SignerDigests are hashes of signer lists. Such a list names the keys that may sign the ACL of an organisation.
// Own covers the list of the gateway's own organisation, and All the lists of all organisations together.
type SignerDigests struct{ Own, All [16]byte }

// Limits (docs/dev/protocol.md, section 2).
const (
	MaxRoutes    = 64
	MaxEndpoints = 8
	MaxSequence  = 1<<62 - 1
	maxSoftware  = 64
)

// Order says which of two records of a gateway is newer. A newer certificate wins, and then the higher sequence number.
type Order struct {
	Generation uint64 // of the certificate
	Sequence   uint64
}

// Compare is negative if a is older than b.
func (a Order) Compare(b Order) int {
	return cmp.Or(cmp.Compare(a.Generation, b.Generation), cmp.Compare(a.Sequence, b.Sequence))
}

// String is generation.sequence.
func (a Order) String() string { return fmt.Sprintf("%d.%d", a.Generation, a.Sequence) }

// Order returns the order of the record.
func (r *Record) Order() Order {
	return Order{Generation: r.Chain.Certificate.Generation, Sequence: r.Sequence}
}

// ValidAt reports whether the certificate is valid at a time, within the
// tolerance for clocks.
func (r *Record) ValidAt(now time.Time) bool {
	c := r.Chain.Certificate
	return !now.Before(c.NotBefore.Add(-trust.Tolerance)) && !now.After(c.AcceptedUntil())
}

// Sign returns the record object, signed by the identity of its certificate.
func (r Record) Sign(mesh trust.MeshID, identity ed25519.PrivateKey) ([]byte, error) {
	var w wire.Writer
	w.Field(fieldDelegation, r.Chain.Delegation.Raw())
	w.Field(fieldCertificate, r.Chain.Certificate.Raw())
	w.Field(fieldWireGuard, r.WireGuard[:])
	w.Field(fieldLink, r.Link[:])
	w.Field(fieldEndpoints, wire.AddrPorts(r.Endpoints))
	var routes []byte
	for _, route := range r.Routes {
		routes = wire.AppendPrefix(routes, route.Prefix)
		routes = binary.BigEndian.AppendUint16(routes, route.Priority)
	}
	w.Field(fieldRoutes, routes)
	w.Uint64(fieldCapabilities, uint64(r.Capabilities))
	w.Uint64(fieldSequence, r.Sequence)
	if r.Left {
		w.Uint32(fieldFlags, flagLeft)
	}
	if r.PreviousWireGuard != (trust.ExchangeKey{}) {
		w.Field(fieldPreviousWireGuard, r.PreviousWireGuard[:])
	}
	if r.PreviousLink != (trust.ExchangeKey{}) {
		w.Field(fieldPreviousLink, r.PreviousLink[:])
	}
	w.Optional(fieldSoftware, []byte(r.Software))
	if r.TLS != 0 {
		w.Optional(fieldTLS, binary.BigEndian.AppendUint16(nil, r.TLS))
	}
	w.Optional(fieldIssuerProof, r.IssuerProof)
	if r.Policy != (trust.PolicyStamp{}) {
		w.Optional(fieldPolicy, r.Policy[:])
	}
	if r.Names != [32]byte{} {
		w.Optional(fieldNames, r.Names[:])
	}
	w.Optional(fieldAttached, encodeAttached(r.Attached))
	w.Optional(fieldNextHops, encodeNextHops(r.NextHops))
	w.Optional(fieldHomes, encodeHomes(r.Homes))
	w.Optional(fieldPools, wire.Prefixes(r.Pools))
	if r.Signers != (SignerDigests{}) {
		w.Optional(fieldSigners, append(r.Signers.Own[:], r.Signers.All[:]...))
	}
	w.Optional(fieldPeerKeys, r.PeerKeys.encode())
	w.Optional(fieldClients, encodeClients(r.Clients))
	w.Optional(fieldEndpointNames, encodeEndpointNames(r.EndpointNames))
	if r.Boot != (trust.BootID{}) {
		w.Optional(fieldBoot, r.Boot[:])
	}
	body, err := w.Bytes()
	if err != nil {
		return nil, fmt.Errorf("record: %w", err)
	}
	return wire.Encode(wire.Record, mesh, body, identity)
}

// Decode reads a record object. It verifies nothing, and does not set ID, Overlay and Issues, which depend on the mesh.
func Decode(raw []byte) (*Record, error) {
	raw = bytes.Clone(raw)
	o, err := wire.Decode(wire.Record, raw)
	if err != nil {
		return nil, err
	}
	rec := &Record{Raw: raw, BodyHash: sha256.Sum256(o.Body), object: o}
	r := wire.NewReader(o.Body)
	delegation := r.Required(fieldDelegation)
	certificate := r.Required(fieldCertificate)
	r.RequiredFixed(fieldWireGuard, rec.WireGuard[:])
	r.RequiredFixed(fieldLink, rec.Link[:])
	rec.Endpoints, err = wire.DecodeAddrPorts(r.Field(fieldEndpoints), MaxEndpoints)
	r.Fail(err)
	rec.Routes, err = decodeRoutes(r.Field(fieldRoutes))
	r.Fail(err)
	rec.Capabilities = Capabilities(r.Uint64(fieldCapabilities))
	rec.Sequence = r.Uint64(fieldSequence)
	if rec.Sequence == 0 || rec.Sequence > MaxSequence {
		r.Fail(fmt.Errorf("%w: sequence %d", trust.ErrFormat, rec.Sequence))
	}
	flags := r.Uint32(fieldFlags)
	rec.Left = flags&flagLeft != 0
	r.NonZero(fieldPreviousWireGuard, rec.PreviousWireGuard[:])
	r.NonZero(fieldPreviousLink, rec.PreviousLink[:])
	rec.Software = string(r.Optional(fieldSoftware))
	// The following fields are ignored if they are malformed, because they are not critical.
	if port := r.Optional(fieldTLS); len(port) == 2 {
		rec.TLS = binary.BigEndian.Uint16(port)
	}
	rec.IssuerProof = r.Optional(fieldIssuerProof)
	if stamp := r.Optional(fieldPolicy); len(stamp) == len(rec.Policy) {
		rec.Policy = trust.PolicyStamp(stamp)
	}
	if digest := r.Optional(fieldNames); len(digest) == len(rec.Names) {
		rec.Names = [32]byte(digest)
	}
	attached := r.Optional(fieldAttached) // like pools and clients, this is decoded below, against the chain
	rec.NextHops = decodeNextHops(r.Optional(fieldNextHops))
	rec.Homes = decodeHomes(r.Optional(fieldHomes))
	pools := r.Optional(fieldPools)
	if digests := r.Optional(fieldSigners); len(digests) == 32 {
		rec.Signers = SignerDigests{Own: [16]byte(digests), All: [16]byte(digests[16:])}
	}
	rec.PeerKeys = decodePeerKeys(r.Optional(fieldPeerKeys))
	clients := r.Optional(fieldClients)
	rec.EndpointNames = decodeEndpointNames(r.Optional(fieldEndpointNames))
	if boot := r.Optional(fieldBoot); len(boot) == len(rec.Boot) {
		rec.Boot = trust.BootID(boot)
	}
	r.Fail(rec.checkForm(flags))
	if err := r.Close(); err != nil {
		return nil, fmt.Errorf("record: %w", err)
	}
	if rec.Chain, err = trust.DecodeChain(delegation, certificate); err != nil {
		return nil, fmt.Errorf("record: %w", err)
	}
	rec.Attached = decodeAttached(attached, rec.Chain.Certificate.Grants)
	rec.Clients = decodeClients(clients, rec.Chain.Certificate.Grants)
	rec.Pools = decodePools(pools, rec.Chain.Delegation.Ranges)
	rec.contentHash = rec.hashContent()
	return rec, nil
}

// checkForm refuses unknown flags, routes or endpoints of a gateway that has left, and a long or unprintable Software.
func (r *Record) checkForm(flags uint32) error {
	switch {
	case flags&^flagLeft != 0:
		return fmt.Errorf("%w: flags %#x", trust.ErrFormat, flags)
	case r.Left && len(r.Routes)+len(r.Endpoints) > 0:
		return fmt.Errorf("%w: left, but with routes or endpoints", trust.ErrFormat)
	case len(r.Software) > maxSoftware:
		return fmt.Errorf("%w: software of %d bytes", trust.ErrFormat, len(r.Software))
	}
	for _, b := range []byte(r.Software) {
		if b < ' ' || b > '~' {
			return fmt.Errorf("%w: software is not printable", trust.ErrFormat)
		}
	}
	return nil
}

// decodeRoutes reads a list of prefix ‖ priority u16, which must be strictly ascending by prefix.
func decodeRoutes(b []byte) ([]meshtypes.Route, error) {
	var out []meshtypes.Route
	for len(b) > 0 {
		p, rest, err := wire.CutPrefix(b)
		if err != nil {
			return nil, err
		}
		if len(rest) < 2 {
			return nil, fmt.Errorf("%w: route cut short", trust.ErrFormat)
		}
		if n := len(out); n > 0 && wire.ComparePrefixes(out[n-1].Prefix, p) >= 0 {
			return nil, fmt.Errorf("%w: route %v after %v", trust.ErrFormat, p, out[n-1].Prefix)
		}
		if len(out) == MaxRoutes {
			return nil, fmt.Errorf("%w: more than %d routes", trust.ErrFormat, MaxRoutes)
		}
		out = append(out, meshtypes.Route{Prefix: p, Priority: binary.BigEndian.Uint16(rest)})
		b = rest[2:]
	}
	return out, nil
}

// Verify decodes a record and checks everything about it: chain, validity,
// signature of the identity, and every route against the grants. The errors are
// those of package trust.
func Verify(root *trust.Root, raw []byte, now time.Time) (*Record, error) {
	r, err := Decode(raw)
	if err != nil {
		return nil, err
	}
	if err := root.VerifyChainForm(r.Chain); err != nil {
		return nil, fmt.Errorf("record: %w", err)
	}
	if err := r.verify(root, now); err != nil {
		return nil, err
	}
	return r, nil
}

// verify is Verify for a record whose chain was verified before.
func (r *Record) verify(root *trust.Root, now time.Time) error {
	if err := root.ValidAt(r.Chain, now); err != nil {
		return fmt.Errorf("record: %w", err)
	}
	return r.verifyContent(root)
}

// verifyContent checks the signature of the record and its routes, but no time. It sets ID, Overlay and Issues.
func (r *Record) verifyContent(root *trust.Root) error {
	c := r.Chain.Certificate
	if !r.object.Verify(root.ID(), 0, c.Identity[:]) {
		return fmt.Errorf("record of %s: %w", c.Gateway, trust.ErrSignature)
	}
	for _, route := range r.Routes {
		if !granted(c.Grants, route.Prefix) {
			return fmt.Errorf("record of %s: %v is not granted: %w", c.Gateway, route.Prefix, trust.ErrGrant)
		}
	}
	r.ID = trust.IDOf(root.ID(), c.Identity)
	r.Overlay = trust.OverlayAddr(root.ID(), r.Chain.Delegation.Organisation, c.Identity)
	issuingKey := r.Chain.Delegation.Key[:]
	r.Issues = len(r.IssuerProof) > 0 && ed25519.Verify(issuingKey, trust.IssuerProof(root.ID(), c.Identity), r.IssuerProof)
	return nil
}

// granted reports whether a prefix lies within a grant.
func granted(grants []trust.Grant, p netip.Prefix) bool {
	for _, g := range grants {
		if g.Prefix.Bits() <= p.Bits() && g.Prefix.Contains(p.Addr()) {
			return true
		}
	}
	return false
}

// HasAddress reports whether an address is the overlay address of the member, or in one of its routes.
func (r *Record) HasAddress(addr netip.Addr) bool {
	return r.Overlay == addr || slices.ContainsFunc(r.Routes, func(route meshtypes.Route) bool { return route.Prefix.Contains(addr) })
}
