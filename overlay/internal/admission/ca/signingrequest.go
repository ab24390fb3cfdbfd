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
)

// MaxSigningRequest is overlay.MaxPaper.
const MaxSigningRequest = 48 << 10

const pemType = "PLANETMESH CERTIFICATE"

// SigningRequest is a delegation or the revocation of an organisation, with the root CA signatures that it has so
// far. overlay.Paper documents the fields that it shares.
type SigningRequest struct {
	Key                  string
	Organisation         Organisation
	Until                time.Time
	Missing              int
	Authorities, Signers []string
	Founder              Organisation

	Root    *trust.Root
	Payload Payload
}

// Payload is the content of a signing request's PEM block.
type Payload struct {
	Genesis []byte           `json:"genesis"`
	Epochs  [][]byte         `json:"epochs,omitempty"`
	Seeds   []netip.AddrPort `json:"seeds,omitempty"`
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
	if d != nil {
		r.Key = FormatPublicKey(d.Key)
		r.Organisation = OrganisationOf(d)
		r.Until = d.NotAfter
	} else {
		r.Organisation.Name = string(revocation.Target)
		r.Until = revocation.KeepUntil
	}
	if g.RootKeys != nil {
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
func (r SigningRequest) Sign(rootKey Secret) (SigningRequest, error) {
	key, err := rootKey.SigningKey()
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
