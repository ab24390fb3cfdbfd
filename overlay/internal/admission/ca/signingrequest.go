package ca

import (
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/plaintext"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// MaxSigningRequest is core.MaxPaper.
const MaxSigningRequest = 48 << 10

const pemType = "PLANETMESH CERTIFICATE"

// SigningRequest asks root CA keys that are kept offline to sign a delegation, or the revocation of an organisation.
// The request travels as PEM text, for example by mail. The owner of each key parses the request, reviews its fields,
// and adds a signature with Sign, until Missing is zero.
//
// Only Payload is transmitted. Payload.Verify derives the other fields from it. The type is overlay.Paper.
type SigningRequest struct {
	Key                  string // the key that becomes an issuing key of Organisation; empty if Organisation is revoked
	Organisation         meshtypes.Organisation
	Until                time.Time
	Missing              int                    // how many signatures are still needed
	Authorities, Signers []string               // all keys of a multi-party root CA, and the keys that have signed
	Founder              meshtypes.Organisation // the constraints of the founder, with a multi-party root CA

	Root    *trust.Root
	Payload Payload
}

// Payload is the content of a signing request's PEM block. It describes the root CA too, so a signer needs no state of the mesh.
type Payload struct {
	Genesis []byte           `json:"genesis"`          // the immutable description of the mesh and of its first root CA keys
	Epochs  [][]byte         `json:"epochs,omitempty"` // the later replacements of the root CA key
	Seeds   []netip.AddrPort `json:"seeds,omitempty"`  // the endpoints that the first gateway of a new organisation contacts
	// Proposal has what is to be signed, and the signatures so far. Its field Signed is set once there are enough signatures.
	trust.Proposal
}

// ParseSigningRequest reads the result of Text, even if it is quoted in a mail, and verifies its signatures.
func ParseSigningRequest(text string) (SigningRequest, error) {
	var plain strings.Builder
	for line := range strings.Lines(plaintext.Typed(text[:min(len(text), MaxSigningRequest)])) {
		plain.WriteString(strings.Trim(line, "> \t\r\n") + "\n")
	}
	var p Payload
	if block, _ := pem.Decode([]byte(plain.String())); block == nil || block.Type != pemType || json.Unmarshal(block.Bytes, &p) != nil {
		return SigningRequest{}, fmt.Errorf("want all lines from BEGIN %[1]s to END %[1]s, unchanged", pemType)
	}
	return p.Verify()
}

// Verify checks the signatures in a payload and decodes what they sign.
func (p Payload) Verify() (SigningRequest, error) {
	root, err := trust.NewRoot(p.Genesis, p.Epochs)
	if err != nil {
		return SigningRequest{}, err
	}
	d, revocation, err := root.DecodeProposal(p.Proposal)
	if err != nil {
		return SigningRequest{}, err
	}
	p.Seeds = p.Seeds[:min(len(p.Seeds), trust.MaxEndpoints)]
	g := root.Genesis
	r := SigningRequest{Authorities: formatKeys(g.RootKeys), Signers: formatKeys(root.Endorsers(p.Proposal)), Root: root, Payload: p}
	if p.Signed == nil {
		r.Missing = max(1, g.Quorum()-len(r.Signers))
	}
	if d != nil { // The proposal is either a delegation or a revocation.
		r.Key = FormatPublicKey(d.Key)
		r.Organisation = OrganisationOf(d)
		r.Until = d.NotAfter
	} else {
		r.Organisation.Name = string(revocation.Target)
		r.Until = revocation.KeepUntil
	}
	if g.RootKeys != nil { // The genesis of a multi-party root CA contains the founder's first delegation.
		if d, _, err = root.DecodeProposal(trust.Proposal{Type: wire.Delegation, Terms: g.First}); err != nil {
			return SigningRequest{}, fmt.Errorf("delegation of the founder: %w", err)
		}
		r.Founder = OrganisationOf(d)
	}
	return r, nil
}

func formatKeys(keys [][32]byte) (out []string) {
	for _, key := range keys {
		out = append(out, FormatPublicKey(key))
	}
	return out
}

// Text returns the request in PEM.
func (r SigningRequest) Text() string {
	b, _ := json.Marshal(r.Payload) // only bytes and addresses
	return string(pem.EncodeToMemory(&pem.Block{Type: pemType, Bytes: b}))
}

// Sign returns the request with the signature of one more root CA key.
func (r SigningRequest) Sign(rootKey meshtypes.Secret) (SigningRequest, error) {
	key, err := SigningKeyOf(rootKey)
	if err != nil || r.Root == nil {
		return SigningRequest{}, trust.ErrNotAuthority
	}
	p := r.Payload
	if p.Proposal, err = r.Root.Endorse(p.Proposal, key); err != nil {
		return SigningRequest{}, err
	}
	return p.Verify()
}

// CheckSigned returns an error unless the request has enough signatures.
func (r SigningRequest) CheckSigned() error {
	if r.Payload.Signed == nil {
		return fmt.Errorf("signatures are missing: %d", r.Missing)
	}
	return nil
}
