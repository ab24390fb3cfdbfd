package current

import (
	"context"

	"github.com/planetmesh/planetmesh/overlay"
)

// This file implements release.Signer. It is not compiled against release 0.2.0.

func (g gateway) Apply(ctx context.Context, acl string) error {
	trust := g.mesh.Trust()
	d, err := trust.Document(ctx)
	if err != nil {
		return err
	}
	d.ACL = acl
	d.DefaultDeny = true
	for _, name := range g.mesh.Status().Self.Issuers {
		d.Issuers = append(d.Issuers, overlay.Signer{Gateway: name})
	}
	return trust.ApplyDocument(ctx, d, overlay.DocumentOptions{})
}

func (g gateway) RevokeIssuer(ctx context.Context, name string) error {
	return g.mesh.Trust().RevokeIssuer(ctx, name)
}
