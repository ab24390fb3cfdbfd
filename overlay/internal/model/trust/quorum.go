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

// A multi-party (M-of-N) root CA has several root keys, of which a majority must approve each delegation and revocation.
// A Proposal goes from one key holder to the next. Each holder inspects the proposal with Root.DecodeProposal, and adds a
// signature, called an endorsement, with Root.Endorse. The holder that completes the quorum also signs the object.

// The number of keys of a multi-party root CA. With two keys, the loss of one would leave no quorum.
const (
	MinRootKeys = 3
	MaxRootKeys = 7
)

const (
	fieldEndorsements = 100                       // the last field of an object that a multi-party root CA has signed
	endorsementSize   = 1 + ed25519.SignatureSize // an endorsement is the index of the key in RootKeys, and a signature
)

// Quorum returns how many root keys must sign.
func (g *Genesis) Quorum() int { return len(g.RootKeys)/2 + 1 }

// decodeRootKeys reads a list of different keys. It returns nil for an empty list, which stands for a single authority.
func decodeRootKeys(b []byte) (keys [][32]byte, _ error) {
	wrongCount := len(b) < MinRootKeys*32 || len(b) > MaxRootKeys*32
	for key := range slices.Chunk(b, 32) {
		if wrongCount || len(key) != 32 || slices.Contains(keys, [32]byte(key)) {
			return nil, fmt.Errorf("%w: want %d to %d different authorities", ErrFormat, MinRootKeys, MaxRootKeys)
		}
		keys = append(keys, [32]byte(key))
	}
	return keys, nil
}

// NumberOf returns the Delegation.Number of an organisation; the empty name stands for the founder's organisation.
// A delegation with the number of another organisation would have authority over the gateways of that organisation.
// An offline signer has no ledger in which to look up numbers, so the number is derived from the name.
func NumberOf(organisation string) uint64 {
	if organisation == "" {
		return 1
	}
	sum := hash("organisation-number", []byte(organisation))
	return binary.BigEndian.Uint64(sum[:]) | 1<<63 // the top bit keeps the number apart from 0 and from the founder's 1
}

// Proposal is a delegation or a revocation that is collecting the signatures of an M-of-N root CA.
type Proposal struct {
	Type         wire.Type `json:"type"`
	Terms        []byte    `json:"terms"` // the body without endorsements
	Endorsements []byte    `json:"endorsements,omitempty"`
	Signed       []byte    `json:"signed,omitempty"` // the finished object, once enough keys have signed
}

func proposalOf(t wire.Type, w *wire.Writer) (Proposal, error) {
	terms, err := w.Bytes()
	return Proposal{Type: t, Terms: terms}, err
}

// Proposal returns the delegation as a proposal without signatures.
func (d Delegation) Proposal() (Proposal, error) { return proposalOf(wire.Delegation, d.terms()) }

// Proposal returns the revocation as a proposal without signatures.
func (v Revocation) Proposal() (Proposal, error) { return proposalOf(wire.Revocation, v.terms()) }

// cutProposal splits the body of o into its terms and its endorsements, if any. r is the reader of that body.
func cutProposal(o wire.Object, r *wire.Reader) Proposal {
	const fieldHeaderLen = 4 // tag and length
	p := Proposal{Type: o.Type, Terms: o.Body, Endorsements: r.Field(fieldEndorsements)}
	if p.Endorsements != nil {
		p.Terms = o.Body[:len(o.Body)-fieldHeaderLen-len(p.Endorsements)]
	}
	return p
}

// endorsementMessage returns the bytes that each endorsement of p signs.
func (root *Root) endorsementMessage(p Proposal) []byte {
	return slices.Concat([]byte("planetmesh/1/endorsement\x00"), root.id[:], []byte{byte(p.Type)}, p.Terms)
}

// Endorsers returns the root keys that have endorsed p, in the order of their endorsements.
// It returns nil if any endorsement is invalid or repeats a key.
func (root *Root) Endorsers(p Proposal) (keys [][32]byte) {
	rootKeys := root.Genesis.RootKeys
	for endorsement := range slices.Chunk(p.Endorsements, endorsementSize) {
		index, signature := int(endorsement[0]), endorsement[1:]
		if index >= len(rootKeys) {
			return nil
		}
		key := rootKeys[index]
		if slices.Contains(keys, key) || !ed25519.Verify(key[:], root.endorsementMessage(p), signature) {
			return nil
		}
		keys = append(keys, key)
	}
	return keys
}

// signedByAuthority reports whether the root CA of an epoch has signed o, whose terms and endorsements are in p.
// A multi-party root CA needs a quorum of endorsements, and the last endorser signs the object.
// The exception is Genesis.First, the only delegation that the authority key of the genesis may sign for such a CA.
func (root *Root) signedByAuthority(epoch uint32, o wire.Object, p Proposal) bool {
	g := root.Genesis
	isFirstDelegation := p.Type == wire.Delegation && bytes.Equal(p.Terms, g.First)
	if g.RootKeys == nil || isFirstDelegation {
		key, _, ok := root.authority(epoch)
		return ok && p.Endorsements == nil && o.Verify(root.id, 0, key[:])
	}
	keys := root.Endorsers(p)
	return len(keys) >= g.Quorum() && o.Verify(root.id, 0, keys[len(keys)-1][:])
}

// IsAuthority reports whether key is the current root CA key. It is always false with a multi-party root CA.
func (root *Root) IsAuthority(key [32]byte) bool {
	current, _, _ := root.authority(root.Epoch())
	return root.Genesis.RootKeys == nil && key == current
}

// ErrNotAuthority says that a key may not sign for the root CA.
var ErrNotAuthority = errors.New("this key is not one of the mesh's root CA keys, or was replaced")

// Endorse returns p with the signature of a root CA key. If that signature completes the quorum, or key is the only
// root CA key, Endorse also sets Signed to the finished object.
func (root *Root) Endorse(p Proposal, key ed25519.PrivateKey) (Proposal, error) {
	public := [32]byte(key.Public().(ed25519.PublicKey))
	endorsers := root.Endorsers(p)
	var w wire.Writer // gets the field of the endorsements; stays empty with a single root CA key
	// A key of a multi-party root CA adds an endorsement. A single root CA key matches no case, and signs at once.
	switch index := slices.Index(root.Genesis.RootKeys, public); {
	case p.Signed != nil || slices.Contains(endorsers, public):
		return p, errors.New("it has this signature already, or enough others")
	case index >= 0:
		p.Endorsements = slices.Concat(p.Endorsements, []byte{byte(index)}, ed25519.Sign(key, root.endorsementMessage(p)))
		w.Field(fieldEndorsements, p.Endorsements)
		if len(endorsers)+1 < root.Genesis.Quorum() {
			return p, nil
		}
	case !root.IsAuthority(public):
		return p, ErrNotAuthority
	}
	lastField, err := w.Bytes()
	if err == nil {
		p.Signed, err = wire.Encode(p.Type, root.id, slices.Concat(p.Terms, lastField), key)
	}
	return p, err
}

// DecodeProposal decodes a proposal, so that a key holder can see what it asks for. The result is either a delegation or the
// revocation of an organisation. DecodeProposal refuses invalid signatures and terms that fail CheckTerms. It also encodes
// the result again, and so refuses a proposal that contains more than the result shows, such as an unknown field.
func (root *Root) DecodeProposal(p Proposal) (d *Delegation, v *Revocation, err error) {
	raw := p.Signed
	if raw == nil {
		// The decoders accept only whole objects, so a dummy key signs the terms. If Encode fails, the decoder refuses raw.
		dummyKey := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
		raw, _ = wire.Encode(p.Type, root.id, p.Terms, dummyKey)
	}
	var reencoded Proposal
	var signatureErr error
	if p.Type == wire.Delegation {
		if d, err = DecodeDelegation(raw); err != nil {
			return nil, nil, err
		}
		reencoded, err = d.Proposal()
		signatureErr = root.VerifyDelegation(d)
		err = errors.Join(err, root.CheckTerms(d))
	} else {
		v, err = decodeRevocation(raw)
		if err != nil || v.Kind != RevokeOrganisation || v.Delegation != nil {
			return nil, nil, fmt.Errorf("%w: neither a delegation nor the end of an organisation", ErrFormat)
		}
		reencoded, err = v.Proposal()
		signatureErr = v.verify(root)
	}
	termsDiffer := !bytes.Equal(reencoded.Terms, p.Terms) || reencoded.Type != p.Type
	badSignature := p.Signed != nil && signatureErr != nil
	if termsDiffer || badSignature || root.hasInvalidEndorsement(p) {
		return nil, nil, fmt.Errorf("it was modified in transit: %w", ErrSignature)
	}
	return d, v, err
}

// hasInvalidEndorsement reports whether p has bytes of endorsements that Endorsers does not accept.
func (root *Root) hasInvalidEndorsement(p Proposal) bool {
	return len(root.Endorsers(p))*endorsementSize != len(p.Endorsements)
}

// CheckTerms refuses a delegation that no authority should sign.
func (root *Root) CheckTerms(d *Delegation) (err error) {
	switch {
	case d.Number != NumberOf(d.Organisation):
		return errors.New("it has the number of another organisation")
	case d.Epoch != root.Epoch():
		return errors.New("it is for another authority than that of now; make a new request")
	case d.Organisation == "" && root.Genesis.RootKeys == nil:
		return nil // under a single root CA key, the founder's issuers have no limits
	case d.Organisation == "" || d.Organisation == root.Genesis.Name || d.SitePrefix == "":
		return errors.New("want an organisation that is not called like the mesh, with a site prefix")
	}
	for _, p := range d.Ranges {
		err = errors.Join(err, CheckGrant(p, OverlayBlock(root.id)))
	}
	return err
}
