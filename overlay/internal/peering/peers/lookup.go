package peers

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// Reader is the part of a Registry that most components need. It changes nothing.
type Reader interface {
	Get(trust.GatewayID) (*record.Record, bool)
	All() []*record.Record
	Find(match func(*record.Record) bool) []*record.Record
	Members() []*record.Record
	IsMember(*record.Record) bool
	NameOf(trust.GatewayID) string
	OrganisationOf(*record.Record) string
	SameOrganisation(*record.Record) bool
	Scale(time.Duration) time.Duration
}

// Get returns the current record of a gateway, even if it has left or was revoked.
func (g *Registry) Get(id trust.GatewayID) (*record.Record, bool) { return g.book.Get(id) }

// All returns all records, sorted by ID. The caller may change the slice.
func (g *Registry) All() []*record.Record { return g.book.All() }

// Len returns the number of records.
func (g *Registry) Len() int { return g.book.Len() }

// Size returns the number of gateways. Leaves do not count.
func (g *Registry) Size() int { return g.book.Size() }

// Running returns how many gateways of the organisation of a delegation answer probes.
func (g *Registry) Running(d *trust.Delegation) int { return g.book.Running(d) }

// Supersedes reports whether the gateway of r replaces the gateway of other, which has the same name.
func (g *Registry) Supersedes(r, other *record.Record) bool { return g.book.Supersedes(r, other) }

// Draw returns up to n random other gateways for which fits is true. Draw returns no leaves.
func (g *Registry) Draw(n int, fits func(trust.GatewayID) bool) []trust.GatewayID {
	return g.book.Draw(n, fits)
}

// Granted calls yield with the site of each grant that contains addr, until yield returns false.
func (g *Registry) Granted(addr netip.Addr, yield func(site string) bool) {
	g.book.Granted(addr, yield)
}

// Summary is a hash of all records.
func (g *Registry) Summary() [32]byte { return g.book.Summary() }

// Digest lists the version of each record, for anti-entropy.
func (g *Registry) Digest() []record.DigestEntry { return g.book.Digest() }

// Newer compares a peer's Digest with the records here. It returns the records to send to that peer, and the gateways
// whose records to request from that peer.
func (g *Registry) Newer(theirs []record.DigestEntry) (send []*record.Record, want []trust.GatewayID) {
	return g.book.Newer(theirs)
}

// Contents returns the records for an anti-entropy exchange that ignores acknowledgements.
func (g *Registry) Contents() record.Contents { return record.Contents{Book: g.book} }

// Equivocators returns how many gateways have signed two records with one sequence number.
func (g *Registry) Equivocators() int { return len(g.book.Equivocations()) }

// Metered reports whether the traffic with a gateway is paid by volume, at that gateway or at this one.
func (g *Registry) Metered(id trust.GatewayID) bool {
	metered := func(id trust.GatewayID) bool {
		r, ok := g.book.Get(id)
		return ok && r.Capabilities&record.Metered != 0
	}
	return metered(id) || metered(g.self.ID)
}

// Scale lengthens the interval of a pass over all gateways in a large mesh, so that the CPU cost does not grow with the mesh.
func (g *Registry) Scale(d time.Duration) time.Duration { return loop.Scale(d, g.book.Len()) }

// IsMember reports whether a record is valid now, is not revoked, and does not say that its gateway has left.
func (g *Registry) IsMember(r *record.Record) bool {
	return !r.Left && g.ValidAt(r, g.self.Now()) && !g.revocations.Revoked(r.Chain)
}

// ValidAt reports whether the certificate of a record is valid at a time, and its epoch has not ended.
func (g *Registry) ValidAt(r *record.Record, now time.Time) bool {
	return r.ValidAt(now) && !now.After(g.self.Root.AcceptedUntil(r.Chain))
}

// Members returns the records of the gateways that have not left and are not revoked, sorted by ByName.
func (g *Registry) Members() []*record.Record {
	records := slices.DeleteFunc(g.book.All(), func(r *record.Record) bool { return r.Left || g.revocations.Revoked(r.Chain) })
	slices.SortFunc(records, ByName)
	return records
}

// Resolve returns the gateways that an ID, a gateway name or a site name means. An ID wins over a name, and a gateway
// name wins over a site name. Names of this gateway's organisation come first, so that another organisation cannot
// capture them. A name that only several other organisations have is an error.
func (g *Registry) Resolve(name string) (out []trust.GatewayID, _ error) {
	all := g.Members()
	if i := slices.IndexFunc(all, func(r *record.Record) bool { return r.ID.String() == name }); i >= 0 {
		return []trust.GatewayID{all[i].ID}, nil
	}
	named := slices.DeleteFunc(all, func(r *record.Record) bool {
		return r.Chain.Certificate.Gateway != name && r.Chain.Certificate.Site != name
	})
	if slices.ContainsFunc(named, g.SameOrganisation) {
		named = slices.DeleteFunc(named, func(r *record.Record) bool { return !g.SameOrganisation(r) })
	}
	if slices.ContainsFunc(named, func(r *record.Record) bool { return !r.Chain.Delegation.SameOrganisation(named[0].Chain.Delegation) }) {
		return nil, fmt.Errorf("%q is a name at several organisations, want an ID: %w", name, ErrUnknownGateway)
	}
	for _, r := range named {
		if r.Chain.Certificate.Gateway == name {
			return []trust.GatewayID{r.ID}, nil
		}
		out = append(out, r.ID)
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("%q: %w", name, ErrUnknownGateway)
	}
	return out, nil
}

// ResolveHost is Resolve for the host that a program dials. No operator checks the result, so another organisation could
// attract the connection by taking the name. Unless name is an ID, ResolveHost therefore leaves out a gateway of another
// organisation in two cases:
//   - The history has the name under a different organisation. A name thus stays bound to its organisation.
//   - strict is set, and the name is a gateway name. A delegation can limit the site names of an organisation to a prefix,
//     but cannot limit its gateway names.
func (g *Registry) ResolveHost(name string, strict bool) []*record.Record {
	var out []*record.Record
	ids, _ := g.Resolve(name) // An unknown or ambiguous name gives an empty result.
	for _, id := range ids {
		r, ok := g.book.Get(id)
		if !ok {
			continue
		}
		if !g.SameOrganisation(r) && id.String() != name {
			others := g.history.organisationsWith(name)
			delete(others, r.Chain.Delegation.Organisation)
			isGatewayName := r.Chain.Certificate.Site != name
			if len(others) > 0 || (strict && isGatewayName) {
				continue
			}
		}
		out = append(out, r)
	}
	return out
}

// NameOf returns the name of a gateway, or the start of its ID if it has no record.
func (g *Registry) NameOf(id trust.GatewayID) string {
	if r, ok := g.book.Get(id); ok {
		return r.Chain.Certificate.Gateway
	}
	return id.Short()
}

// OverlayAddr returns the overlay address of a member.
func (g *Registry) OverlayAddr(id trust.GatewayID) (netip.Addr, bool) {
	if id == g.self.ID {
		return g.self.Overlay, true
	}
	r, ok := g.book.Get(id)
	if !ok || r.Left || g.revocations.Revoked(r.Chain) {
		return netip.Addr{}, false
	}
	return r.Overlay, true
}

// OrganisationOf returns the name of a gateway's organisation. The founder's organisation has no name in certificates,
// and uses the name of the mesh.
func (g *Registry) OrganisationOf(r *record.Record) string {
	return cmp.Or(r.Chain.Delegation.Organisation, g.self.Root.Genesis.Name)
}

// SameOrganisation reports whether a record belongs to this gateway's organisation.
func (g *Registry) SameOrganisation(r *record.Record) bool {
	return r.Chain.Delegation.SameOrganisation(g.self.Chain().Delegation)
}

// IsIssuer reports whether a gateway is a current issuer of any organisation: its delegation is of the current epoch, and
// neither its certificate nor its issuing key is revoked.
func (g *Registry) IsIssuer(r *record.Record) bool {
	d := r.Chain.Delegation
	return r.Issues && d.Epoch == g.self.Root.Epoch() && !g.revocations.Revoked(r.Chain) && !g.revocations.KeyRevoked(d)
}

// IsOwnIssuer reports whether a gateway can renew this gateway's certificate.
func (g *Registry) IsOwnIssuer(r *record.Record) bool { return g.IsIssuer(r) && g.SameOrganisation(r) }

// Issuers returns the records for which IsOwnIssuer is true, sorted by ByName.
func (g *Registry) Issuers() []*record.Record {
	all := slices.DeleteFunc(g.book.All(), func(r *record.Record) bool { return !g.IsOwnIssuer(r) })
	slices.SortFunc(all, ByName)
	return all
}

// SameSite reports whether two certificates name one site of one organisation.
func SameSite(a, b trust.Chain) bool {
	return a.Certificate.Site == b.Certificate.Site && a.Delegation.SameOrganisation(b.Delegation)
}

// Relays reports whether a gateway offers to relay, and has the role that lets it relay for all organisations.
func Relays(r *record.Record) bool {
	return r.Capabilities&record.Relays != 0 && r.Chain.Certificate.Permissions&trust.MayRelay != 0
}

// RelaysFor reports whether a gateway relays for the member with a chain. A gateway needs no role to relay for its own organisation.
func RelaysFor(r *record.Record, member trust.Chain) bool {
	return Relays(r) || (r.Capabilities&record.Relays != 0 && r.Chain.Delegation.SameOrganisation(member.Delegation))
}

// ByName orders records by site, gateway name and ID.
func ByName(a, b *record.Record) int {
	x, y := a.Chain.Certificate, b.Chain.Certificate
	return cmp.Or(cmp.Compare(x.Site, y.Site), cmp.Compare(x.Gateway, y.Gateway), a.ID.Compare(b.ID))
}

// Names returns the gateway names of records.
func Names(records []*record.Record) (names []string) {
	for _, r := range records {
		names = append(names, r.Chain.Certificate.Gateway)
	}
	return names
}

// Sample shuffles list and returns up to n of its elements.
func Sample[T any](list []T, n int) []T {
	rand.Shuffle(len(list), func(i, j int) { list[i], list[j] = list[j], list[i] })
	return list[:min(n, len(list))]
}
