package peerapi

import (
	"context"
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Registry is the part of peers.Registry that identifies the sender of a request.
type Registry interface {
	Get(trust.GatewayID) (*record.Record, bool)
	OrganisationOf(*record.Record) string
	SameOrganisation(*record.Record) bool
}

// EphemeralFilter is a Handler that limits ephemeral members to the operations that they need in order to run. Such
// members are trusted less, because the ticket with which they join is usually known to a whole CI system. The members
// of the sites in Trusted are exempt.
type EphemeralFilter struct {
	Next     Handler
	Self     trust.GatewayID
	Registry Registry
	Report   *telemetry.Reporter
	Trusted  []string // the exempt sites, as ORGANISATION/SITE or SITE; overlay.Config.TrustEphemeral
	Strict   bool     // DNS requests are refused too; overlay.Config.Strict
}

// Handle implements Handler.
func (f EphemeralFilter) Handle(ctx context.Context, from trust.GatewayID, req Request, resp *Response) error {
	r, known := f.Registry.Get(from)
	if !known || from == f.Self || !r.Chain.Certificate.Ephemeral || f.permits(req.Op) {
		return f.Next.Handle(ctx, from, req, resp)
	}
	c := r.Chain.Certificate
	qualified := f.Registry.OrganisationOf(r) + "/" + c.Site
	if slices.Contains(f.Trusted, qualified) {
		return f.Next.Handle(ctx, from, req, resp)
	}
	// Within this gateway's organisation, Trusted may name the site without its organisation.
	if f.Registry.SameOrganisation(r) && slices.Contains(f.Trusted, c.Site) {
		return f.Next.Handle(ctx, from, req, resp)
	}
	f.Report.Count("api.refused")
	f.Report.Refuse(c.Gateway, "an ephemeral member may not request %.32q", req.Op)
	return fmt.Errorf("not allowed for an ephemeral member; the receiver's configuration would need: trustEphemeral: [%s]", qualified)
}

// permits reports whether every ephemeral member may request an operation.
func (f EphemeralFilter) permits(op string) bool {
	switch op {
	// Like any gateway, the member renews its certificate, exchanges keys, checks its clock and copies conntrack entries.
	case OpRenew, OpRotate, OpLeave, OpRenewExpired, OpEncapsulate, OpPreshare, OpTime, OpFlows:
		return true
	case OpPolicy, OpSigners, OpRollback, OpAcknowledge: // The member enforces the ACL itself.
		return true
	case OpWatch, OpRegister, OpConnect, OpReachable: // The member may be a leaf, and must find its peers.
		return true
	case OpNames, OpResolve:
		return !f.Strict
	}
	return false
}
