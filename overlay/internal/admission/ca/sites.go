package ca

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/declared"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// admitted is a view of the ledger that can be exported as the sites of an organisation file, or compared with those sites.
//
// A file has two kinds of entries. A gateway entry stands for a permanent member, or for an open ticket for that gateway.
// A pool entry stands for the reusable or ephemeral tickets with one name and address range, and for all their members.
type admitted struct {
	members map[string]Member          // the newest permanent machine of each name, with the grants of its next certificate
	tickets []meshtypes.TicketStatus   // the open tickets for one permanent gateway
	pools   map[declared.SitePool]bool // the declared pools, and the pools with an active ticket
	// poolTickets are the reusable and the ephemeral tickets of each pool, including those that are closed or cancelled.
	poolTickets map[declared.SitePool][]poolTicket
}

type poolTicket struct {
	meshtypes.TicketStatus
	usable    bool // the ticket has uses and time left, even if it is cancelled
	cancelled bool
	active    bool // the ticket is not cancelled, and is usable or has ephemeral members
}

// Sites returns the present members, tickets and pools as the sites of an organisation file. Applying the result changes nothing.
func (i *Issuer) Sites() []meshtypes.DeclaredSite {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.admittedLocked(i.now()).sites()
}

// admittedLocked collects the permanent members and the declared pools, and sorts the tickets by their kind.
func (i *Issuer) admittedLocked(now time.Time) admitted {
	l := i.ledger
	a := admitted{
		members:     make(map[string]Member),
		pools:       make(map[declared.SitePool]bool),
		poolTickets: make(map[declared.SitePool][]poolTicket),
	}
	for _, m := range i.membersLocked() {
		if m.Ephemeral {
			continue
		}
		if row := l.members.rows[m.origin()]; row.live() { // The row has the intended grants, and the certificate may lag behind.
			m.Prefixes = cidr.Normalize(row.prefixes())
			roles := rolesIn(i.nextRolesLocked(row))
			m.Relay = roles.Relay
			m.Exit = roles.Exit
			m.Domains = roles.Domains
		}
		a.members[m.Gateway] = m // The machines of one name are sorted by generation, so the newest machine wins.
	}
	for _, p := range l.declaredPools() {
		a.pools[p] = true
	}
	var all []meshtypes.TicketStatus
	for _, id := range slices.Sorted(maps.Keys(l.tickets.rows)) {
		all = append(all, l.tickets.rows[id].status(id))
	}
	inUse := i.ticketsInUseLocked(now)
	for _, t := range i.describeLocked(all) {
		row := l.tickets.rows[t.ID]
		usable := t.Used.IsZero() && !now.After(t.Expiry)
		switch {
		case t.SitePrefix != "": // The ticket admits another organisation, which no file describes.
		case t.Uses != 0 || t.Ephemeral: // A reusable or ephemeral ticket belongs to a pool.
			pool := poolOf(t)
			hasMembers := t.Ephemeral && inUse[t.ID]
			active := !row.Cancelled && (usable || hasMembers)
			a.poolTickets[pool] = append(a.poolTickets[pool], poolTicket{t, usable, row.Cancelled, active})
			if active {
				a.pools[pool] = true
			}
		case t.Pooled: // A file cannot list a single-use ticket for a pool, because its address is not known yet.
		case usable && !row.Cancelled && !t.Orphaned:
			a.tickets = append(a.tickets, t)
		}
	}
	return a
}

// sites converts a to the sorted sites of a file. A gateway with an open ticket is listed like a member.
// A member that belongs to a pool is not listed, because the pool stands for the member.
func (a admitted) sites() []meshtypes.DeclaredSite {
	sites := make(map[string]*meshtypes.DeclaredSite)
	site := func(name string) *meshtypes.DeclaredSite {
		if sites[name] == nil {
			sites[name] = &meshtypes.DeclaredSite{Name: name}
		}
		return sites[name]
	}
	for p := range a.pools {
		site(p.Site).Pools = append(site(p.Site).Pools, p.DeclaredPool)
	}
	listed := make(map[string]bool)
	for _, m := range a.members {
		listed[m.Gateway] = true
		if s := site(m.Site); len(m.poolsAmong(s.Pools)) == 0 {
			s.Gateways = append(s.Gateways, m.declared())
		}
	}
	for _, t := range a.tickets {
		if !listed[t.Gateway] {
			listed[t.Gateway] = true
			site(t.Site).Gateways = append(site(t.Site).Gateways, declaredByTicket(t))
		}
	}
	out := make([]meshtypes.DeclaredSite, 0, len(sites))
	for _, s := range sites {
		out = append(out, *s)
	}
	declared.Sort(out)
	return out
}

// poolsAmong takes pools of the member's site, and returns the pools whose names and addresses fit the member.
// An issuer belongs to no pool, so a file must list an issuer by name.
func (m Member) poolsAmong(pools []meshtypes.DeclaredPool) []meshtypes.DeclaredPool {
	if m.Issuer {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(pools), func(p meshtypes.DeclaredPool) bool { return !declared.FitsPool(p, m.declared()) })
}

// PoolMembers returns the permanent members that stay in the mesh because of the pools of a file.
func (i *Issuer) PoolMembers(sites []meshtypes.DeclaredSite) []Member {
	i.mu.Lock()
	defer i.mu.Unlock()
	members := i.admittedLocked(i.now()).poolMembers(sites)
	return slices.SortedFunc(maps.Values(members), func(a, b Member) int { return cmp.Compare(a.Gateway, b.Gateway) })
}

// poolMembers is PoolMembers, as a map by name. A member is removed with its pool, even if a new pool also fits the member.
// A new pool takes over only the members that have no pool, such as those of an expired ticket that no file has declared.
func (a admitted) poolMembers(sites []meshtypes.DeclaredSite) map[string]Member {
	present := a.poolsBySite()
	listed := make(map[string][]meshtypes.DeclaredPool)
	for _, s := range sites {
		listed[s.Name] = s.Pools
	}
	members := make(map[string]Member)
	for name, m := range a.members {
		before := m.poolsAmong(present[m.Site])
		after := m.poolsAmong(listed[m.Site])
		keepsPool := slices.ContainsFunc(before, func(p meshtypes.DeclaredPool) bool { return slices.Contains(after, p) })
		getsFirstPool := len(before) == 0 && len(after) > 0
		if keepsPool || getsFirstPool {
			members[name] = m
		}
	}
	return members
}

// PoolGrants are the prefixes and roles that the tickets and members of a pool have beyond the pool's address range.
// No file sets these grants. They come, for example, from a reusable ticket with prefixes.
type PoolGrants struct {
	Prefixes []netip.Prefix
	Roles    meshtypes.Roles
}

// PoolGrants returns the PoolGrants of each pool that has any.
func (i *Issuer) PoolGrants() map[declared.SitePool]PoolGrants {
	i.mu.Lock()
	defer i.mu.Unlock()
	a := i.admittedLocked(i.now())
	grants := make(map[declared.SitePool]PoolGrants)
	// add extends the entry of the pool p by what g has outside the pool's range.
	add := func(p declared.SitePool, g meshtypes.DeclaredGateway) {
		g.Prefixes = cidr.Without(g.Prefixes, declared.PoolPrefixes(p.DeclaredPool))
		if declared.HasNoGrants(g) {
			return
		}
		sum := grants[p]
		sum.Prefixes = cidr.Normalize(slices.Concat(sum.Prefixes, g.Prefixes))
		sum.Roles.Relay = sum.Roles.Relay || g.Relay
		sum.Roles.Exit = sum.Roles.Exit || g.Exit
		sum.Roles.Domains = slices.Compact(slices.Sorted(slices.Values(slices.Concat(sum.Roles.Domains, g.Domains))))
		grants[p] = sum
	}
	for p, tickets := range a.poolTickets {
		for _, t := range tickets {
			if t.active {
				add(p, declaredByTicket(t.TicketStatus))
			}
		}
	}
	pools := a.poolsBySite()
	for _, m := range a.members {
		for _, p := range m.poolsAmong(pools[m.Site]) {
			add(declared.SitePool{Site: m.Site, DeclaredPool: p}, m.declared())
		}
	}
	return grants
}

func (a admitted) poolsBySite() map[string][]meshtypes.DeclaredPool {
	pools := make(map[string][]meshtypes.DeclaredPool)
	for p := range a.pools {
		pools[p.Site] = append(pools[p.Site], p.DeclaredPool)
	}
	return pools
}

func (m Member) declared() meshtypes.DeclaredGateway {
	return meshtypes.DeclaredGateway{Name: m.Gateway, Prefixes: m.Prefixes, Relay: m.Relay, Exit: m.Exit, Domains: m.Domains}
}

func declaredByTicket(t meshtypes.TicketStatus) meshtypes.DeclaredGateway {
	return meshtypes.DeclaredGateway{Name: t.Gateway, Prefixes: t.Prefixes, Relay: t.Relay, Exit: t.Exit, Domains: t.Domains}
}
