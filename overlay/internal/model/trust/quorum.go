package trust

import (
	"bytes"
	"crypto/ed25519"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/wire"
)

// The number of keys of a multi-party root CA. With two keys, the loss of one would leave no quorum.
const (
	MinRootKeys = 3
	MaxRootKeys = 7
)

const (
	fieldEndorsements = 100                       // the last field of an object that a multi-party root CA has signed
	endorsementSize   = 1 + ed25519.SignatureSize // with the index of the key in RootKeys
)

// Quorum is how many authorities must sign.
func (g *Genesis) Quorum() int { return len(g.RootKeys)/2 + 1 }

func decodeRootKeys(b []byte) (keys [][32]byte, _ error) {
	for key := range slices.Chunk(b, 32) {
		if len(key) != 32 || slices.Contains(keys, [32]byte(key)) || len(b) < MinRootKeys*32 || len(b) > MaxRootKeys*32 {
			return nil, fmt.Errorf("%w: want %d to %d different authorities", ErrFormat, MinRootKeys, MaxRootKeys)
		}
		keys = append(keys, [32]byte(key))
	}
	return keys, nil
}

// NumberOf is the number of the delegations of an organisation. It is derived from the name, because
// an offline signer has no ledger, and the number of another organisation would give authority over
// its gateways.
func NumberOf(organisation string) uint64 {
	if organisation == "" {
		return 1
	}
	return binary.BigEndian.Uint64(new(hash("organisation-number", []byte(organisation)))[:]) | 1<<63
}

// Proposal is a delegation or a revocation that is collecting the signatures of an M-of-N root CA.
type Proposal struct {
	Type         wire.Type `json:"type"`
	Terms        []byte    `json:"terms"` // the body without endorsements
	Endorsements []byte    `json:"endorsements,omitempty"`
	Signed       []byte    `json:"signed,omitempty"` // the object, once enough have signed
}

func proposalOf(t wire.Type, w *wire.Writer) (Proposal, error) {
	terms, err := w.Bytes()
	return Proposal{Type: t, Terms: terms}, err
}

// Proposal is the delegation without signatures.
func (d Delegation) Proposal() (Proposal, error) { return proposalOf(wire.Delegation, d.terms()) }

// Proposal is the revocation without signatures.
func (v Revocation) Proposal() (Proposal, error) { return proposalOf(wire.Revocation, v.terms()) }

// cutProposal takes the endorsements off an object that is being read.
func cutProposal(o wire.Object, r *wire.Reader) Proposal {
	m := Proposal{Type: o.Type, Terms: o.Body, Endorsements: r.Field(fieldEndorsements)}
	if m.Endorsements != nil {
		m.Terms = o.Body[:len(o.Body)-4-len(m.Endorsements)]
	}
	return m
}

func (root *Root) endorsed(m Proposal) []byte {
	return slices.Concat([]byte("planetmesh/1/endorsement\x00"), root.id[:], []byte{byte(m.Type)}, m.Terms)
}

// Endorsers are the root keys that have signed, each once.
func (root *Root) Endorsers(m Proposal) (keys [][32]byte) {
	rootKeys := root.Genesis.RootKeys
	for e := range slices.Chunk(m.Endorsements, endorsementSize) {
		if int(e[0]) >= len(rootKeys) || slices.Contains(keys, rootKeys[e[0]]) || !ed25519.Verify(rootKeys[e[0]][:], root.endorsed(m), e[1:]) {
			return nil
		}
		keys = append(keys, rootKeys[e[0]])
	}
	return keys
}

// byAuthority reports whether the authority of an epoch stands behind an object. With a multi-party root CA,
// the key of the genesis is good for the first delegation alone.
func (root *Root) byAuthority(epoch uint32, o wire.Object, m Proposal) bool {
	g := root.Genesis
	if g.RootKeys == nil || m.Type == wire.Delegation && bytes.Equal(m.Terms, g.First) {
		key, _, ok := root.authority(epoch)
		return ok && m.Endorsements == nil && o.Verify(root.id, 0, key[:])
	}
	keys := root.Endorsers(m)
	return len(keys) >= g.Quorum() && o.Verify(root.id, 0, keys[len(keys)-1][:])
}

// IsAuthority reports whether a key is the one authority of now.
func (root *Root) IsAuthority(key [32]byte) bool {
	now, _, _ := root.authority(root.Epoch())
	return root.Genesis.RootKeys == nil && key == now
}

// ErrNotAuthority says that a key has no say.
var ErrNotAuthority = errors.New("this key is not one of the mesh's root CA keys, or was replaced")

// Endorse adds the signature of an authority.
func (root *Root) Endorse(m Proposal, key ed25519.PrivateKey) (_ Proposal, err error) {
	public, before := [32]byte(key.Public().(ed25519.PublicKey)), root.Endorsers(m)
	var w wire.Writer
	switch at := slices.Index(root.Genesis.RootKeys, public); {
	case m.Signed != nil || slices.Contains(before, public):
		return m, errors.New("it has this signature already, or enough others")
	case at >= 0:
		m.Endorsements = slices.Concat(m.Endorsements, []byte{byte(at)}, ed25519.Sign(key, root.endorsed(m)))
		if w.Field(fieldEndorsements, m.Endorsements); len(before)+1 < root.Genesis.Quorum() {
			return m, nil
		}
	case !root.IsAuthority(public):
		return m, ErrNotAuthority
	}
	last, err := w.Bytes()
	if err == nil {
		m.Signed, err = wire.Encode(m.Type, root.id, slices.Concat(m.Terms, last), key)
	}
	return m, err
}

// Read returns what a motion is about: one of the two. It refuses false signatures, and all that
// would do more than an authority can be shown.
func (root *Root) Read(m Proposal) (d *Delegation, v *Revocation, err error) {
	raw := m.Signed
	if raw == nil {
		raw, _ = wire.Encode(m.Type, root.id, m.Terms, ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))) // else nothing is decoded
	}
	var again Proposal
	var unsigned error
	if m.Type == wire.Delegation {
		if d, err = DecodeDelegation(raw); err != nil {
			return nil, nil, err
		}
		again, err = d.Proposal()
		unsigned, err = root.VerifyDelegation(d), errors.Join(err, root.CheckTerms(d))
	} else {
		if v, err = decodeRevocation(raw); err != nil || v.Kind != RevokeOrganisation || v.Delegation != nil {
			return nil, nil, fmt.Errorf("%w: neither a delegation nor the end of an organisation", ErrFormat)
		}
		again, err = v.Proposal()
		unsigned = v.verify(root)
	}
	if !bytes.Equal(again.Terms, m.Terms) || again.Type != m.Type || m.Signed != nil && unsigned != nil || len(root.Endorsers(m))*endorsementSize != len(m.Endorsements) {
		return nil, nil, fmt.Errorf("it was modified in transit: %w", ErrSignature)
	}
	return d, v, err
}

// CheckTerms refuses a delegation that no authority should sign.
func (root *Root) CheckTerms(d *Delegation) (err error) {
	switch {
	case d.Number != NumberOf(d.Organisation):
		return errors.New("it has the number of another organisation")
	case d.Epoch != root.Epoch():
		return errors.New("it is for another authority than that of now; make a new request")
	case d.Organisation == "" && root.Genesis.RootKeys == nil:
		return nil
	case d.Organisation == "" || d.Organisation == root.Genesis.Name || d.SitePrefix == "":
		return errors.New("want an organisation that is not called like the mesh, with a site prefix")
	}
	for _, p := range d.Ranges {
		err = errors.Join(err, CheckGrant(p, OverlayBlock(root.id)))
	}
	return err
}
