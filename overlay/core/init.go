package core

import (
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// InitRequest describes the mesh that Init creates.
type InitRequest struct {
	// Mesh is the display name of the mesh: labels of lower-case letters, digits and hyphens, joined by dots, at
	// most 63 characters. Required.
	Mesh string
	// Site is the name of the first site, in the same syntax. Required.
	Site string
	// Gateway is the name of its first gateway; empty means "gw-" and the site.
	Gateway string
	// Prefixes are what the first gateway may announce.
	Prefixes []netip.Prefix
	// Closed starts the organisation with a default-deny Document (see Document.Closed), whose only signer is this gateway.
	Closed bool
	// Now reads the wall clock; nil means time.Now.
	Now func() time.Time
	// Authorities are the three to seven public keys (see AuthorityKey) of a multi-party root CA, of which more
	// than half must sign. Such a mesh has no recovery secret, and its first gateway belongs to Organisation.
	Authorities  []string
	Organisation Organisation
}

// InitResult is what Init created.
type InitResult struct {
	Mesh      string
	MeshID    MeshID
	Gateway   string
	Site      string
	GatewayID GatewayID
	// Recovery is the only thing that can replace a lost or stolen root CA key. Show it to the operator once; it
	// is stored nowhere.
	Recovery Secret
}

// Init creates a mesh: a root CA (the authority), an intermediate CA (the issuing key) and a first gateway with its
// certificate. It returns ErrStateExists unless the store is empty. After any other error the store holds no gateway.
func Init(store Store, req InitRequest) (InitResult, error) {
	if req.Now == nil {
		req.Now = time.Now
	}
	r, err := ca.Init(store, ca.InitRequest{
		Mesh:         req.Mesh,
		First:        ca.FirstGateway{Site: req.Site, Gateway: req.Gateway, Prefixes: req.Prefixes, Closed: req.Closed},
		Now:          req.Now,
		Authorities:  req.Authorities,
		Organisation: ca.Organisation(req.Organisation),
	})
	c := r.Certificate
	if c == nil {
		return InitResult{}, err
	}
	// The mesh exists, so the caller gets the recovery secret even if err reports that the store was not unlocked.
	return InitResult{
		Mesh:      req.Mesh,
		MeshID:    r.MeshID,
		Gateway:   c.Gateway,
		Site:      c.Site,
		GatewayID: trust.IDOf(r.MeshID, c.Identity),
		Recovery:  Secret{r.Recovery},
	}, err
}
