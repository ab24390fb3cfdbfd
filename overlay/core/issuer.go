package core

import (
	"context"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// Errors of Issuer, Mesh.Ticket and Mesh.WidenGrant. Test with errors.Is.
var (
	// ErrNotIssuer says that this gateway holds no issuing key.
	ErrNotIssuer = ca.ErrNotIssuer

	// ErrUnknownTicket says that an ID matches no ticket of this gateway, or more than one.
	ErrUnknownTicket = ca.ErrUnknownTicket

	// ErrRemovesItself says that a revocation would include the issuer that signs it.
	ErrRemovesItself = membership.ErrRevokesItself

	// ErrOldGateway says that a change is refused, because a gateway that must follow it runs a release before 0.6.0.
	ErrOldGateway = peers.ErrOldGateway
)

// Issuer is the intermediate CA of a gateway that has an issuing key. It lists and revokes certificates, grants and
// tickets. Safe for concurrent use; methods that change something return ErrClosed after the mesh has ended.
type Issuer struct {
	service *membership.Service
	issuer  *ca.Issuer
}

// Issuer returns this gateway's intermediate CA, or ErrNotIssuer. Each issuer of an organisation keeps a ledger of the
// members and tickets. Issuer first merges the ledgers of the other issuers into this gateway's, for up to two seconds.
func (m *Mesh) Issuer() (*Issuer, error) {
	i, err := m.membership.SyncedIssuer()
	if err != nil {
		return nil, err
	}
	return &Issuer{m.membership, i}, nil
}

// Member is a certified gateway. JSON-stable.
type Member struct {
	Gateway  string         `json:"gateway"`
	Site     string         `json:"site"`
	ID       string         `json:"id"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Relay    bool           `json:"relay,omitempty"`
	Issuer   bool           `json:"issuer,omitempty"`
	// Exit and Domains are as in Roles.
	Exit    bool     `json:"exit,omitempty"`
	Domains []string `json:"domains,omitempty"`
	// Ephemeral says that the gateway is a member only while it runs.
	Ephemeral bool `json:"ephemeral,omitempty"`
	// Leaf says that the member is a leaf; see TicketRequest.
	Leaf bool `json:"leaf,omitempty"`
	// NotAfter is the expiry of the certificate that the gateway runs with. It is missing if the gateway never ran, or
	// has been down past that expiry.
	NotAfter time.Time `json:"notAfter,omitzero"`
}

func publicMember(m ca.Member) Member {
	return Member{
		Gateway: m.Gateway, Site: m.Site, ID: m.ID, Prefixes: m.Prefixes,
		Issuer: m.Issuer, NotAfter: m.NotAfter, Ephemeral: m.Ephemeral, Leaf: m.Leaf,
		Relay: m.Roles.Relay, Exit: m.Roles.Exit, Domains: m.Roles.Domains,
	}
}

// Roles returns the roles of the certificate that the member runs with.
func (m Member) Roles() Roles { return Roles{m.Relay, m.Exit, m.Domains} }

// Roles are what a certificate permits apart from prefixes. JSON-stable.
type Roles struct {
	// Relay permits the gateway to forward encrypted packets between two gateways that have no direct path.
	Relay bool `json:"relay,omitempty"`
	// Exit permits the gateway to carry the traffic of other sites to the internet.
	Exit bool `json:"exit,omitempty"`
	// Domains are the DNS domains for which its site answers: at most 16, of 63 characters each. Several sites of
	// one organisation may have the same domain. Results are in lower case, without the final dot.
	Domains []string `json:"domains,omitempty"`
}

// String is empty without roles, and otherwise like "relay, domain corp.example".
func (r Roles) String() string { return ca.Roles(r).String() }

// Members returns the gateways that this or another issuer of the organisation certified, by site and name.
func (i *Issuer) Members() []Member { return convert(i.issuer.Members(), publicMember) }

// TicketStatus is what an issuer keeps of a ticket; it is not enough to join with. JSON-stable.
type TicketStatus struct {
	ID       string         `json:"id"`
	Gateway  string         `json:"gateway"`
	Site     string         `json:"site"`
	Prefixes []netip.Prefix `json:"prefixes"`
	Expiry   time.Time      `json:"expiry"`
	Used     time.Time      `json:"used,omitzero"` // when its last use was spent

	// Uses, Ephemeral, Pooled and Leaf are as in TicketRequest. Uses is missing for a single-use ticket. With Pooled,
	// Prefixes has the pool.
	Uses      int  `json:"uses,omitempty"`
	Ephemeral bool `json:"ephemeral,omitempty"`
	Pooled    bool `json:"pooled,omitempty"`
	Leaf      bool `json:"leaf,omitempty"`
	// Joins is how many uses of such a ticket are spent, and Members how many of those gateways are in the mesh.
	Joins   uint64 `json:"joins,omitempty"`
	Members int    `json:"members,omitempty"`

	// SitePrefix and the roles are as in TicketRequest.
	SitePrefix string   `json:"sitePrefix,omitempty"`
	Relay      bool     `json:"relay,omitempty"`
	Exit       bool     `json:"exit,omitempty"`
	Domains    []string `json:"domains,omitempty"`

	// Issuer names the gateway that has made the ticket, if that is another gateway. Orphaned says that the ticket's issuer
	// was removed or replaced, so that no gateway redeems the ticket.
	Issuer   string `json:"issuer,omitempty"`
	Orphaned bool   `json:"orphaned,omitempty"`
}

func publicTicketStatus(t ca.TicketStatus) TicketStatus { return TicketStatus(t) }

// Tickets returns the open, expired and used tickets that this gateway made, and the reusable and ephemeral ones of
// the other issuers, by expiry.
func (i *Issuer) Tickets() []TicketStatus { return convert(i.issuer.Tickets(), publicTicketStatus) }

// Cancel invalidates a ticket, and frees the name and prefixes that the ticket reserved. id is the ticket's ID, or a
// unique prefix of the ID. The members of an ephemeral ticket are revoked with the ticket; permanent members stay.
//
// Errors: ErrUnknownTicket, ErrTicketUsed, or an error of the store.
func (i *Issuer) Cancel(id string) (TicketStatus, error) {
	t, err := i.service.CancelTicket(i.issuer, id)
	return TicketStatus(t), err
}

// Removal is what the revocation of a gateway or a site covers. JSON-stable.
type Removal struct {
	Members []Member       `json:"members"`
	Tickets []TicketStatus `json:"tickets"` // the unused tickets
}

func publicRemoval(r membership.Revocation, err error) (Removal, error) {
	return Removal{convert(r.Members, publicMember), convert(r.Tickets, publicTicketStatus)}, err
}

// Removal previews what Remove would revoke. name is that of a gateway or, if no gateway has it, of a site.
// Errors: ErrUnknownGateway, ErrRemovesItself.
func (i *Issuer) Removal(name string) (Removal, error) {
	return publicRemoval(i.service.PlanRevocation(i.issuer, name))
}

// Remove revokes a gateway or a site, and so every copy of its state. Each gateway drops the sessions and routes
// when the revocation arrives; names and prefixes are free at once. A revoked machine needs a new ticket and new keys.
//
// The errors are those of Removal and of the store. After an error of the store, another call completes the removal.
func (i *Issuer) Remove(name string) (Removal, error) {
	return publicRemoval(i.service.Revoke(i.issuer, name))
}

// WidenRequest says which prefixes and roles are added to the grant of a member, or withdrawn. It names at least one.
type WidenRequest struct {
	// Gateway is the name of the member. Required.
	Gateway string
	// Site guards against mistakes: if it is not empty, the member must belong to that site.
	Site string
	// Prefixes are what the member may announce in addition. A prefix replaces the granted prefixes that it covers.
	Prefixes []netip.Prefix
	Roles    Roles
}

func (r WidenRequest) internal() ca.WidenRequest {
	return ca.WidenRequest{Gateway: r.Gateway, Site: r.Site, Prefixes: r.Prefixes, Roles: ca.Roles(r.Roles)}
}

// Widened is the result of a change to a grant, whether the change adds or withdraws something.
type Widened struct {
	Gateway string
	Site    string
	// Prefixes are all that the member may announce from now on.
	Prefixes []netip.Prefix
	// Added are the prefixes that were not granted before; none if the request changed nothing.
	Added []netip.Prefix
	// Pending says why the member does not have its new certificate yet; nil if it has. The member gets the certificate
	// when the member is reachable again, or at its next renewal.
	Pending error
	// Roles are all roles that the member has from now on. ChangedRoles are the roles that the request has granted or withdrawn.
	Roles, ChangedRoles Roles
}

func publicChange(c ca.GrantChange, err error) (Widened, error) {
	return Widened{c.Gateway, c.Site, c.Prefixes, c.Added, c.Pending, Roles(c.Roles), Roles(c.ChangedRoles)}, publicError(err)
}

// WidenGrant lets a member that this gateway certified announce more prefixes, or take roles. It withdraws nothing, and
// stores the wider grant before it returns. It then tells the member, which may be this gateway, to fetch a certificate
// of the next generation; the member's traffic is not interrupted. ctx bounds only this notification. If the member
// cannot be reached, WidenGrant sets Widened.Pending and returns no error.
//
// Errors: ErrNotIssuer without an issuing key, ErrUnknownGateway if the member was not certified here, an
// *OverlapError if another site holds a prefix, or what is wrong with the request.
func (m *Mesh) WidenGrant(ctx context.Context, req WidenRequest) (Widened, error) {
	return publicChange(m.membership.Widen(ctx, req.internal()))
}

// WidenGrant is Mesh.WidenGrant for the state of a gateway that is not running. If that gateway is the member, it has
// the new certificate on return. Errors are those of Mesh.WidenGrant, and ErrStateInUse if the gateway is running.
func WidenGrant(store Store, req WidenRequest) (Widened, error) {
	return publicChange(ca.WidenOffline(store, req.internal()))
}

// Narrow is the reverse of Mesh.WidenGrant: it withdraws granted prefixes from a member, each as a whole. The prefixes are
// free for other sites once the member runs with its new certificate. A member that does not fetch it must be revoked.
func (i *Issuer) Narrow(ctx context.Context, gateway string, prefixes []netip.Prefix) (Widened, error) {
	return i.Withdraw(ctx, WidenRequest{Gateway: gateway, Prefixes: prefixes})
}

// Withdraw is Narrow for prefixes and roles. To withdraw a role that the member does not have is no error. A member
// that does not fetch its new certificate keeps the roles until the old certificate expires or is revoked.
func (i *Issuer) Withdraw(ctx context.Context, req WidenRequest) (Widened, error) {
	return publicChange(i.service.Narrow(ctx, i.issuer, req.internal()))
}
