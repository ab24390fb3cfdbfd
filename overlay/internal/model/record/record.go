// Package record has the signed announcements that gateways gossip: codec, verification, and the store
// of accepted records (docs/dev/protocol.md, section 2).
//
// It is pure: times are arguments, nothing is read or written.
package record

import (
	"bytes"
	"cmp"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// Record is the signed announcement of a gateway. A decoded one is immutable.
type Record struct {
	Chain             trust.Chain
	WireGuard         trust.ExchangeKey
	Link              trust.ExchangeKey
	Endpoints         []netip.AddrPort // best first, at most 8
	EndpointNames     []string         // host names with a port, not validated; at most MaxEndpointNames
	Routes            []Route          // ascending by prefix, at most 64
	Capabilities      Capabilities
	Sequence          uint64 // 1 … 2^62−1
	Left              bool
	PreviousWireGuard trust.ExchangeKey // zero: none
	PreviousLink      trust.ExchangeKey // zero: none
	Software          string
	TLS               uint16            // TCP port where it takes other gateways over TLS; 0: none
	IssuerProof       []byte            // signature of trust.IssuerProof by the key of its delegation; nil: none
	Policy            trust.PolicyStamp // of the policy that it follows, or has lost in a restore; zero: none
	Names             [32]byte          // SHA-256 of the host names that it publishes; zero: none
	Attached          []Attached        // at most MaxAttached
	PeerKeys          PeerKeys          // of its attached peers
	Clients           []Client          // that its ACL names; at most MaxClients
	NextHops          []netip.Addr      // its addresses in its LANs, through which Attached are reached; at most MaxNextHops
	Homes             []trust.GatewayID // of a leaf: the gateways that pass calls on to it; at most MaxHomes
	Pools             []netip.Prefix    // of an issuer: the address pools of its tickets for leaves, ascending; at most MaxPools
	Signers           SignerDigests     // of the signer lists that it has; zero: none

	// What follows is set by Decode and ignored by Sign.

	ID       trust.GatewayID
	Overlay  netip.Addr
	Issues   bool     // IssuerProof holds
	Raw      []byte   // the whole object
	BodyHash [32]byte // SHA-256 of the body
	object   wire.Object
	sum      [32]byte // SHA-256 of Raw, set by the book
}

// SignerDigests identify the signer list of a gateway's own organisation, and the lists of all organisations together.
type SignerDigests struct{ Own, All [16]byte }

// Route is an announced prefix.
type Route struct {
	Prefix   netip.Prefix
	Priority uint16 // lower is preferred
}

// Limits (docs/dev/protocol.md, section 2).
const (
	MaxRoutes    = 64
	MaxEndpoints = 8
	MaxSequence  = 1<<62 - 1
	maxSoftware  = 64
	flagLeft     = 1
)

// Order says which of two records of a gateway is newer.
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
	w.Field(1, r.Chain.Delegation.Raw())
	w.Field(2, r.Chain.Certificate.Raw())
	w.Field(3, r.WireGuard[:])
	w.Field(4, r.Link[:])
	w.Field(5, wire.AddrPorts(r.Endpoints))
	var routes []byte
	for _, route := range r.Routes {
		routes = binary.BigEndian.AppendUint16(wire.AppendPrefix(routes, route.Prefix), route.Priority)
	}
	w.Field(6, routes)
	w.Uint64(7, uint64(r.Capabilities))
	w.Uint64(8, r.Sequence)
	if r.Left {
		w.Uint32(9, flagLeft)
	}
	if r.PreviousWireGuard != (trust.ExchangeKey{}) {
		w.Field(10, r.PreviousWireGuard[:])
	}
	if r.PreviousLink != (trust.ExchangeKey{}) {
		w.Field(11, r.PreviousLink[:])
	}
	w.Optional(12, []byte(r.Software))
	if r.TLS != 0 {
		w.Optional(13, binary.BigEndian.AppendUint16(nil, r.TLS))
	}
	w.Optional(14, r.IssuerProof)
	if r.Policy != (trust.PolicyStamp{}) {
		w.Optional(15, r.Policy[:])
	}
	if r.Names != [32]byte{} {
		w.Optional(20, r.Names[:])
	}
	w.Optional(21, encodeAttached(r.Attached))
	w.Optional(22, encodeNextHops(r.NextHops))
	w.Optional(23, encodeHomes(r.Homes))
	w.Optional(30, wire.Prefixes(r.Pools))
	if r.Signers != (SignerDigests{}) {
		w.Optional(44, append(r.Signers.Own[:], r.Signers.All[:]...))
	}
	w.Optional(48, r.PeerKeys.encode())
	w.Optional(52, encodeClients(r.Clients))
	w.Optional(56, encodeEndpointNames(r.EndpointNames))
	body, err := w.Bytes()
	if err != nil {
		return nil, fmt.Errorf("record: %w", err)
	}
	return wire.Encode(wire.Record, mesh, body, identity)
}

// Decode reads a record object. Nothing in it is verified, and ID and Overlay
// are not set: they need the mesh.
func Decode(raw []byte) (*Record, error) {
	raw = bytes.Clone(raw)
	o, err := wire.Decode(wire.Record, raw)
	if err != nil {
		return nil, err
	}
	rec := &Record{Raw: raw, BodyHash: sha256.Sum256(o.Body), object: o}
	r := wire.NewReader(o.Body)
	delegation, certificate := r.Required(1), r.Required(2)
	r.RequiredFixed(3, rec.WireGuard[:])
	r.RequiredFixed(4, rec.Link[:])
	rec.Endpoints, err = wire.DecodeAddrPorts(r.Field(5), MaxEndpoints)
	r.Fail(err)
	rec.Routes, err = decodeRoutes(r.Field(6))
	r.Fail(err)
	rec.Capabilities = Capabilities(r.Uint64(7))
	if rec.Sequence = r.Uint64(8); rec.Sequence == 0 || rec.Sequence > MaxSequence {
		r.Fail(fmt.Errorf("%w: sequence %d", trust.ErrFormat, rec.Sequence))
	}
	flags := r.Uint32(9)
	rec.Left = flags&flagLeft != 0
	r.NonZero(10, rec.PreviousWireGuard[:])
	r.NonZero(11, rec.PreviousLink[:])
	rec.Software = string(r.Optional(12))
	if port := r.Optional(13); len(port) == 2 {
		rec.TLS = binary.BigEndian.Uint16(port)
	}
	rec.IssuerProof = r.Optional(14)
	if stamp := r.Optional(15); len(stamp) == len(rec.Policy) {
		rec.Policy = trust.PolicyStamp(stamp)
	}
	if digest := r.Optional(20); len(digest) == len(rec.Names) {
		rec.Names = [32]byte(digest)
	}
	attached := r.Optional(21)
	rec.NextHops = decodeNextHops(r.Optional(22))
	rec.Homes = decodeHomes(r.Optional(23))
	pools := r.Optional(30)
	if digests := r.Optional(44); len(digests) == 32 {
		rec.Signers = SignerDigests{Own: [16]byte(digests), All: [16]byte(digests[16:])}
	}
	rec.PeerKeys = decodePeerKeys(r.Optional(48))
	clients := r.Optional(52)
	rec.EndpointNames = decodeEndpointNames(r.Optional(56))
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
	return rec, nil
}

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

func decodeRoutes(b []byte) ([]Route, error) {
	var out []Route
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
		out = append(out, Route{Prefix: p, Priority: binary.BigEndian.Uint16(rest)})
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

// verifyContent is verify without the validity of the certificate.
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
	r.Issues = len(r.IssuerProof) > 0 && ed25519.Verify(r.Chain.Delegation.Key[:], trust.IssuerProof(root.ID(), r.Chain.Certificate.Identity), r.IssuerProof)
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
