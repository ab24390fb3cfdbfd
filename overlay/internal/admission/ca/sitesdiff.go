package ca

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Difference lists the changes that make the ledger match the sites of a file. A file is declarative: a listed gateway that
// is no member gets a ticket, a listed member gets exactly the listed grants, and what the file leaves out is removed.
type Difference struct {
	Cancelled    []meshtypes.TicketStatus
	Removed      []Member
	DeletedPools []declared.SitePool
	Withdrawn    []meshtypes.DeclaredGateway // the prefixes and roles that each gateway loses
	Granted      []meshtypes.DeclaredGateway // the prefixes and roles that each gateway gains
	Tickets      []meshtypes.TicketRequest   // the tickets to be made
}

// differ compares what the ledger admits with a SitesRequest.
type differ struct {
	admitted
	req  SitesRequest
	kept map[string]bool // the names of the members and the IDs of the tickets that the file keeps
	Difference
}

// compare returns the difference between what the ledger admits and a request. It first marks the members and tickets
// that the entries of the file keep. It then removes the other members, and cancels the other tickets.
func (a admitted) compare(req SitesRequest) (Difference, error) {
	d := differ{admitted: a, req: req, kept: make(map[string]bool)}
	open := make(map[string][]meshtypes.TicketStatus)
	for _, t := range a.tickets {
		open[t.Gateway] = append(open[t.Gateway], t)
	}
	sites := make(map[string]meshtypes.DeclaredSite)
	for _, s := range req.Sites {
		sites[s.Name] = s
		for _, g := range s.Gateways {
			if err := d.compareGateway(s.Name, g, open[g.Name]); err != nil {
				return Difference{}, err
			}
		}
		for _, p := range s.Pools {
			d.comparePool(declared.SitePool{Site: s.Name, DeclaredPool: p})
		}
	}
	pooled := a.poolMembers(req.Sites)
	for _, name := range slices.Sorted(maps.Keys(a.members)) {
		m := a.members[name]
		_, inPool := pooled[name]
		isListed := req.Sites == nil || d.kept[name] || inPool // A file without sites says nothing about the members.
		if !isListed || slices.Contains(req.Revoked, name) {
			d.Removed = append(d.Removed, m)
			continue
		}
		for _, t := range open[name] { // An open ticket with the name of a member is from meshd replace, and stays with the member.
			d.kept[t.ID] = true
		}
	}
	if req.Sites != nil {
		d.cancelUnlisted(sites)
	}
	return d.Difference, nil
}

// redeemable reports whether the issuer of a ticket is still a member after the request.
func (d *differ) redeemable(t meshtypes.TicketStatus) bool {
	return !t.Orphaned && !slices.Contains(d.req.Revoked, t.Issuer)
}

// compareGateway handles one gateway of the file. For a member, it compares the grants. For any other gateway, it keeps
// the matching tickets among open, or requests a new ticket.
func (d *differ) compareGateway(site string, want meshtypes.DeclaredGateway, open []meshtypes.TicketStatus) error {
	m, joined := d.members[want.Name]
	if joined && !slices.Contains(d.req.Revoked, want.Name) {
		if m.Site != site {
			return fmt.Errorf("gateway %s is of site %s, and cannot move to %s: give the gateway a new name", want.Name, m.Site, site)
		}
		d.kept[want.Name] = true
		d.compareGrants(m.declared(), want)
		return nil
	}
	hasTicket := false
	for _, t := range open {
		fits := t.Site == site && declared.EqualGateways(want, declaredByTicket(t))
		mayKeep := !joined && !d.req.NewTickets // Here a member that has joined is a revoked issuer, which gets a new ticket.
		if fits && mayKeep && d.redeemable(t) {
			d.kept[t.ID] = true
			hasTicket = true
		}
	}
	if !hasTicket {
		d.Tickets = append(d.Tickets, meshtypes.TicketRequest{
			Site: site, Gateway: want.Name, Prefixes: want.Prefixes, Relay: want.Relay, Exit: want.Exit, Domains: want.Domains,
		})
	}
	return nil
}

// compareGrants notes the prefixes and roles that a member loses and gains.
func (d *differ) compareGrants(have, want meshtypes.DeclaredGateway) {
	gained := declared.GrantsWithout(want, have)
	lost := declared.GrantsWithout(have, want)
	// A prefix that a wider grant replaces is not lost.
	lost.Prefixes = slices.DeleteFunc(lost.Prefixes, func(p netip.Prefix) bool { return cidr.CoveredBy(p, gained.Prefixes) })
	if !declared.HasNoGrants(lost) {
		d.Withdrawn = append(d.Withdrawn, lost)
	}
	if !declared.HasNoGrants(gained) {
		d.Granted = append(d.Granted, gained)
	}
}

// comparePool handles one pool of the file. If the pool has no usable ticket, comparePool requests a ticket in three cases:
// the pool is new, a ticket was cancelled or lost its issuer before its end, or the request has NewTickets.
// A ticket that has merely expired is not replaced, because the file declares the pool and not its tickets.
func (d *differ) comparePool(p declared.SitePool) {
	var hasTicket, endedEarly bool
	for _, t := range d.poolTickets[p] {
		if t.usable && (t.cancelled || !d.redeemable(t.TicketStatus)) {
			endedEarly = true
			continue
		}
		d.kept[t.ID] = true
		hasTicket = hasTicket || t.usable
	}
	hadTicket := slices.ContainsFunc(d.poolTickets[p], func(t poolTicket) bool { return !t.cancelled })
	isNew := !d.pools[p] && !hadTicket
	if !hasTicket && (isNew || endedEarly || d.req.NewTickets) {
		d.Tickets = append(d.Tickets, meshtypes.TicketRequest{
			Site: p.Site, Gateway: p.Name, Pool: p.Prefix, Ephemeral: p.Ephemeral, Leaf: p.Leaf, Uses: trust.UnlimitedUses,
		})
	}
}

// cancelUnlisted deletes the pools that the file leaves out, and cancels the tickets that no entry has kept. The
// cancellation of an ephemeral ticket revokes its members, also after the ticket has expired.
func (d *differ) cancelUnlisted(sites map[string]meshtypes.DeclaredSite) {
	d.Cancelled = slices.DeleteFunc(slices.Clone(d.tickets), func(t meshtypes.TicketStatus) bool { return d.kept[t.ID] })
	byName := func(a, b declared.SitePool) int { return cmp.Compare(a.String(), b.String()) }
	for _, p := range slices.SortedFunc(maps.Keys(d.pools), byName) {
		if !slices.Contains(sites[p.Site].Pools, p.DeclaredPool) {
			d.DeletedPools = append(d.DeletedPools, p)
		}
		for _, t := range d.poolTickets[p] {
			mayGiveAccess := t.usable || t.Ephemeral
			if !d.kept[t.ID] && !t.cancelled && mayGiveAccess {
				d.Cancelled = append(d.Cancelled, t.TicketStatus)
			}
		}
	}
}

// Reversible reports whether a rollback, which only withdraws additions (declared.Undo), restores the earlier state.
// That is so if the difference removes nothing. A cancelled ticket counts as removed unless an equal ticket replaces it.
// A cancelled ephemeral ticket always counts as removed, because the cancellation revokes its members.
func (d Difference) Reversible() bool {
	isLost := func(old meshtypes.TicketStatus) bool {
		return old.Ephemeral || !slices.ContainsFunc(d.Tickets, func(r meshtypes.TicketRequest) bool { return replacesTicket(r, old) })
	}
	return len(d.Removed)+len(d.DeletedPools)+len(d.Withdrawn) == 0 && !slices.ContainsFunc(d.Cancelled, isLost)
}

// replacesTicket reports whether r requests a ticket for the same pool as old, or for the same gateway with the same grants.
func replacesTicket(r meshtypes.TicketRequest, old meshtypes.TicketStatus) bool {
	if r.Uses != 0 { // A reusable ticket stands for a pool.
		return poolOf(old) == declared.SitePool{
			Site:         r.Site,
			DeclaredPool: meshtypes.DeclaredPool{Name: r.Gateway, Prefix: r.Pool, Ephemeral: r.Ephemeral, Leaf: r.Leaf},
		}
	}
	return r.Site == old.Site && declared.EqualGateways(declaredByTicket(old), meshtypes.DeclaredGateway{
		Name:     r.Gateway,
		Prefixes: r.Prefixes,
		Relay:    r.Relay,
		Exit:     r.Exit,
		Domains:  r.Domains,
	})
}
