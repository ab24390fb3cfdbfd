package overlay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// Issuer is what a gateway with an issuing key has given away, and takes it back. Its methods
// are safe for concurrent use; those that change something return ErrClosed after the mesh ended.
type Issuer struct {
	fellows *fellows
	issuer  *issuer
	stopped chan struct{}
}

// Removal is what goes with a gateway or a site. JSON-stable.
type Removal struct {
	Members []Member       `json:"members"`
	Tickets []TicketStatus `json:"tickets"` // that were not used yet
}

// ErrRemovesItself says that the issuer is among those to be removed.
var ErrRemovesItself = errors.New("this gateway renews the certificates of all others, and cannot remove itself")

var errRemovalQuota = errors.New("this key has removed as many as it may in the life of a certificate")

func (i *Issuer) over() error {
	if i.fellows.issuer() != i.issuer {
		return ErrNotIssuer
	}
	return ended(i.stopped)
}

// Narrow takes whole grants from a member, as Mesh.WidenGrant adds some. They are free for others
// once the member runs with its new certificate; one that will not fetch that must be removed.
func (i *Issuer) Narrow(ctx context.Context, gateway string, prefixes []netip.Prefix) (Widened, error) {
	f := i.fellows
	if err := i.over(); err != nil {
		return Widened{}, err
	}
	out, identity, err := i.issuer.narrow(gateway, prefixes)
	if err != nil {
		return Widened{}, err
	}
	f.decided(EventCertified, out.Gateway, out.Site, "gives up %v", prefixes)
	f.changed()
	out.Pending = f.deliver(ctx, trust.IDOf(f.self.mesh, identity), out.Prefixes)
	return out, nil
}

// Members are the gateways that were certified here or by another issuer, by site and name.
func (i *Issuer) Members() []Member { return i.issuer.members() }

// Tickets are those that were made here, open, over and used, by their end.
func (i *Issuer) Tickets() []TicketStatus { return i.issuer.tickets() }

// Cancel makes a ticket void, and frees the name and prefixes that it promised. id is its ID, or
// a beginning that no other one has. Errors: ErrUnknownTicket, ErrTicketUsed, or what the store
// reports.
func (i *Issuer) Cancel(id string) (TicketStatus, error) {
	if err := i.over(); err != nil {
		return TicketStatus{}, err
	}
	t, err := i.issuer.cancel(id)
	if err == nil {
		i.fellows.log.Info("ticket cancelled", "peer", t.Gateway, "site", t.Site)
		i.fellows.decided(EventTicket, t.Gateway, t.Site, "%.8s cancelled", t.ID)
		i.fellows.changed()
	}
	return t, err
}

// Removal says what Remove would do. name is that of a gateway or, if none has it, of a site.
// Errors: ErrUnknownGateway, ErrRemovesItself.
func (i *Issuer) Removal(name string) (Removal, error) {
	members := i.Members()
	single := slices.ContainsFunc(members, func(m Member) bool { return m.Gateway == name })
	spared := func(gateway, site string) bool { return gateway != name && (single || site != name) }
	r := Removal{
		Members: slices.DeleteFunc(members, func(m Member) bool { return spared(m.Gateway, m.Site) }),
		Tickets: slices.DeleteFunc(i.Tickets(), func(t TicketStatus) bool { return !t.Used.IsZero() || spared(t.Gateway, t.Site) }),
	}
	switch {
	case len(r.Members)+len(r.Tickets) == 0:
		return Removal{}, fmt.Errorf("no gateway or site %q was certified here: %w", name, ErrUnknownGateway)
	case slices.ContainsFunc(r.Members, func(m Member) bool { return m.ID == i.fellows.self.id.String() }):
		return Removal{}, ErrRemovesItself
	}
	return r, nil
}

// Remove throws a gateway or a site out of the mesh, and with it everybody who has a copy of its
// state. Each gateway ends sessions and routes when it hears of it; names and prefixes are free
// at once. There is no way back but a new ticket and new keys.
//
// Errors are those of Removal, and what the store reports; another call then does the rest.
func (i *Issuer) Remove(name string) (Removal, error) {
	co := i.fellows
	defer co.changed()
	r, err := i.Removal(name)
	if err := errors.Join(err, i.over()); err != nil {
		return Removal{}, err
	}
	// Tickets first, and then another look: one may have been used meanwhile.
	if err := i.issuer.release(nil, r.Tickets); err != nil {
		return Removal{}, err
	}
	if again, err := i.Removal(name); err == nil {
		r.Members = again.Members
	}
	var raws [][]byte
	for _, m := range r.Members {
		// The first identity stands for all that it has got elsewhere meanwhile.
		for _, m.identity = range slices.Compact([]trust.IdentityKey{m.identity, cmp.Or(m.origin, m.identity)}) {
			raw, err := i.issuer.revocation(m, co.self.now())
			if err != nil {
				return Removal{}, err
			}
			raws = append(raws, raw)
		}
	}
	// Saved in any case: after a full disk they are no news.
	if err := errors.Join(co.registry.mergeRevocations(raws), co.registry.saveRevocations()); err != nil {
		return Removal{}, err
	}
	for _, m := range r.Members {
		if !i.issuer.isRevoked(m.identity) {
			return Removal{}, fmt.Errorf("gateway %s is not removed: %w", m.Gateway, errRemovalQuota)
		}
		co.decided(EventRemoved, m.Gateway, m.Site, "removed here")
	}
	return r, i.issuer.release(r.Members, nil)
}
