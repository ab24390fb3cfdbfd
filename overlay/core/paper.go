package core

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
)

// MaxPaper is the maximum length of the text of a Paper in bytes: 48 KiB.
const MaxPaper = ca.MaxSigningRequest

// Paper is a signing request. It goes to root CA keys that are kept offline, and comes back with their signatures.
// Nothing in it is secret. Its fields show what is signed; changing them has no effect.
type Paper struct {
	Mesh   string
	MeshID MeshID
	// Key becomes an issuing key of Organisation. If it is empty, the organisation is revoked.
	Key          string
	Organisation Organisation
	Until        time.Time
	Missing      int // the number of signatures that are still needed

	// These fields are set with a multi-party root CA. Authorities are its public keys, Signers are the keys that have
	// signed, and Founder has the constraints of the founder's organisation.
	Authorities, Signers []string
	Founder              Organisation

	request ca.SigningRequest
}

func wrapPaper(r ca.SigningRequest, err error) (*Paper, error) {
	if err != nil {
		return nil, err
	}
	return &Paper{
		Mesh: r.Root.Genesis.Name, MeshID: r.Root.ID(), Key: r.Key, Organisation: r.Organisation, Until: r.Until,
		Missing: r.Missing, Authorities: r.Authorities, Signers: r.Signers, Founder: r.Founder, request: r,
	}, nil
}

// ParsePaper reads the result of Text, even if it is quoted in a mail, and verifies its signatures.
func ParsePaper(text string) (*Paper, error) { return wrapPaper(ca.ParseSigningRequest(text)) }

// Text returns the signing request in PEM.
func (p *Paper) Text() string { return p.request.Text() }

// Sign returns a copy with the signature of a root CA key.
func (p *Paper) Sign(authority AuthorityKey) (*Paper, error) {
	return wrapPaper(p.request.Sign(authority.Secret))
}

// Request writes a signing request. Nothing changes until it is signed and installed.
func (t *Trust) Request(req PaperRequest) (*Paper, error) {
	return wrapPaper(t.m.membership.NewSigningRequest(req))
}

// Install applies a completely signed request: this gateway becomes an issuer, or an organisation is revoked. The
// request of a new organisation is for JoinSigned.
func (t *Trust) Install(ctx context.Context, p *Paper) error {
	return t.m.membership.Install(ctx, p.request)
}
