package core

import (
	"cmp"
	"context"
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// ErrNotSigner says that this gateway is an issuer, but that the Document of its organisation does not list it.
var ErrNotSigner = trust.ErrNotSigner

// Document returns the Document of this gateway's organisation. Errors: ErrNotIssuer.
func (t *Trust) Document(ctx context.Context) (Document, error) {
	return t.m.acl.Document(ctx)
}

// PlanDocument validates a Document and changes nothing. Errors: ErrNotIssuer, ErrNotSigner, ErrRemovesItself, ErrClosed,
// those of CheckPolicy, or what else is wrong with the Document.
func (t *Trust) PlanDocument(ctx context.Context, d Document, opts DocumentOptions) (DocumentPlan, error) {
	if err := cmp.Or(checkDeclaredMembers(opts.Members), checkImports(d.Imports)); err != nil {
		return DocumentPlan{}, err
	}
	if len(opts.Members) == 0 {
		opts.Members = nil // an organisation has at least this gateway
	}
	return t.m.acl.PlanDocument(ctx, d, opts)
}

func checkDeclaredMembers(members []DeclaredMember) error {
	for _, m := range members {
		for _, p := range m.Prefixes {
			if !p.IsValid() || p != p.Masked() {
				return fmt.Errorf("prefix %v of site %.70q: want a network address and its length", p, m.Site)
			}
		}
	}
	return nil
}

// RevokeIssuer revokes the issuing keys of another gateway of this organisation, and with them that gateway. The members
// that this gateway knows keep their certificates. Call Issuer.Remove afterwards, which frees the name and the prefixes.
//
// Errors: ErrNotIssuer, ErrNotSigner, ErrRemovesItself, ErrUnknownGateway, ErrClosed, or that of the store.
func (t *Trust) RevokeIssuer(ctx context.Context, gateway string) error {
	return t.m.acl.RevokeIssuer(ctx, gateway)
}
