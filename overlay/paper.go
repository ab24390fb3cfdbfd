package overlay

import (
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/plaintext"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/wire"
)

// MaxPaper is the length of the longest text of a Paper in bytes.
const MaxPaper = 48 << 10

const paperType = "PLANETMESH CERTIFICATE"

// Paper travels to authorities that are off-line, and back with their signatures. Nothing in it is
// secret. Its fields say what is signed; changing them changes nothing.
type Paper struct {
	Mesh   string
	MeshID MeshID
	// Key becomes an issuing key of Organisation. If it is empty, the organisation is removed.
	Key          string
	Organisation Organisation
	Until        time.Time
	Missing      int // signatures

	// In a mesh of equals: their public keys, those that have signed, and the bounds that the founder took.
	Authorities, Signers []string
	Founder              Organisation

	root *trust.Root
	form paperForm
}

type paperForm struct {
	Genesis []byte           `json:"genesis"`
	Epochs  [][]byte         `json:"epochs,omitempty"`
	Seeds   []netip.AddrPort `json:"seeds,omitempty"`
	trust.Motion
}

// ParsePaper reads what Text wrote, also within a mail, and checks the signatures in it.
func ParsePaper(text string) (*Paper, error) {
	var plain strings.Builder
	for line := range strings.Lines(plaintext.Typed(text[:min(len(text), MaxPaper)])) {
		plain.WriteString(strings.Trim(line, "> \t\r\n") + "\n")
	}
	var form paperForm
	if block, _ := pem.Decode([]byte(plain.String())); block == nil || block.Type != paperType || json.Unmarshal(block.Bytes, &form) != nil {
		return nil, fmt.Errorf("want all lines from BEGIN %[1]s to END %[1]s, unchanged", paperType)
	}
	return form.read()
}

func keyTexts(keys ...[32]byte) (out []string) {
	for _, key := range keys {
		out = append(out, base64.StdEncoding.EncodeToString(key[:]))
	}
	return out
}

func (f paperForm) read() (*Paper, error) {
	root, err := trust.NewRoot(f.Genesis, f.Epochs)
	if err != nil {
		return nil, err
	}
	d, v, err := root.Read(f.Motion)
	if err != nil {
		return nil, err
	}
	f.Seeds = f.Seeds[:min(len(f.Seeds), trust.MaxEndpoints)]
	g := root.Genesis
	p := &Paper{Mesh: g.Name, MeshID: root.ID(), Authorities: keyTexts(g.Council...), Signers: keyTexts(root.Endorsers(f.Motion)...), root: root, form: f}
	if f.Signed == nil {
		p.Missing = max(1, g.Quorum()-len(p.Signers))
	}
	if d != nil {
		p.Key, p.Organisation, p.Until = keyTexts(d.Key)[0], boundsOf(d), d.NotAfter
	} else {
		p.Organisation.Name, p.Until = string(v.Target), v.KeepUntil
	}
	if g.Council != nil {
		if d, _, err = root.Read(trust.Motion{Type: wire.Delegation, Terms: g.First}); err != nil {
			return nil, fmt.Errorf("what the founder took: %w", err)
		}
		p.Founder = boundsOf(d)
	}
	return p, nil
}

// Text is the paper as a file.
func (p *Paper) Text() string {
	b, _ := json.Marshal(p.form) // bytes and addresses
	return string(pem.EncodeToMemory(&pem.Block{Type: paperType, Bytes: b}))
}

// Sign returns the paper with the signature of an authority.
func (p *Paper) Sign(authority AuthorityKey) (*Paper, error) {
	key, err := authority.signingKey()
	if err != nil || p.root == nil {
		return nil, trust.ErrNotAuthority
	}
	form := p.form
	if form.Motion, err = p.root.Endorse(form.Motion, key); err != nil {
		return nil, err
	}
	return form.read()
}

func (p *Paper) complete() error {
	if p.form.Signed == nil {
		return fmt.Errorf("signatures are missing: %d", p.Missing)
	}
	return nil
}

var errOtherKey = errors.New("it is for a key that was not made here, or is installed already")

// AuthorityKey is the private key of an authority.
type AuthorityKey struct{ Secret }

// NewAuthorityKey draws one for a mesh of equals.
func NewAuthorityKey() AuthorityKey { return AuthorityKey{secretOf(newSigningKey())} }

// AuthorityKeyOf takes what Reveal gave.
func AuthorityKeyOf(text string) AuthorityKey { return AuthorityKey{RecoverySecret(text)} }

// Public is for InitRequest.Authorities; empty if this is no key.
func (k AuthorityKey) Public() string {
	key, err := k.signingKey()
	if err != nil {
		return ""
	}
	return keyTexts(publicOf(key))[0]
}
