package engine

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Compute decides which peers and routes this gateway should have. Equal inputs give equal outputs, whatever the order of
// the announcements. Compute refuses malformed prefixes and never panics. Safe for concurrent use.
//
// It chooses the peers first. Each announced route then becomes an offer, a candidate for its prefix, or is recorded as
// refused, conflicting or standby. Finally the best offer for each prefix becomes a route, and the exit is chosen.
func Compute(in Inputs) Desired {
	c := computations.Get().(*computation)
	defer computations.Put(c)
	c.begin(in)
	c.choosePeers()
	for _, a := range c.known {
		for _, r := range a.Routes {
			c.classifyRoute(a, r)
		}
		c.listAttached(a)
	}
	c.chooseRoutes()
	c.chooseExit()
	c.finish()
	return c.out
}

// computations lets a run reuse the memory of an earlier run. In a large mesh, allocation is most of the cost of a run.
var computations = sync.Pool{New: func() any { return new(computation) }}

// computation is the working state of one run of Compute. Only out is returned to the caller; the next run reuses the rest.
type computation struct {
	in          Inputs
	known       []*Announcement                     // the announcements that have not expired, ascending by ID
	self        *Announcement                       // this gateway's announcement; nil if it is not in known
	claims      index[claim]                        // the grants of all known gateways
	local       map[netip.Prefix]string             // the prefixes of Inputs.Local, with their reasons
	own         index[*Announcement]                // the routes that the gateways on this site's LAN announce
	peers       map[trust.GatewayID]int             // the position of each peer in out.Peers
	offers      map[netip.Prefix][]offer            // the candidates for each prefix
	out         Desired                             // the result
	usedOverlay map[netip.Addr]bool                 // the overlay addresses that the peers use
	keys        map[trust.ExchangeKey]*Announcement // the gateway that uses each WireGuard key
	offered     []netip.Prefix                      // the keys of offers
	standbys    []Standby                           // becomes out.Standby when finish has sorted it
	sortKeys    sortKeys                            // scratch space for appendSortedByPrefix
}

// claim is a grant and its holder.
type claim struct {
	claim  trust.Claim
	prefix netip.Prefix
	holder *Announcement
}

// offer is a route that may be installed, if a path to its gateway is proven.
type offer struct {
	from     *Announcement
	priority uint16
	usable   bool // the gateway is a peer of the device
	alive    bool // the gateway answers probes
}

// reset clears the state of the previous run, and keeps its memory.
func (c *computation) reset(in Inputs) {
	c.in = in
	c.self = nil
	c.out = Desired{}
	c.claims.reset()
	c.own.reset()
	c.known = c.known[:0]
	c.offered = c.offered[:0]
	c.standbys = c.standbys[:0]
	c.peers = emptied(c.peers)
	c.offers = emptied(c.offers)
	c.usedOverlay = emptied(c.usedOverlay)
	c.local = emptied(c.local)
	c.keys = emptied(c.keys)
}

// begin starts a run. It drops the expired announcements, and indexes the grants, this site's routes and the local prefixes.
func (c *computation) begin(in Inputs) {
	c.reset(in)
	for i := range in.Announcements {
		a := &in.Announcements[i]
		expired := !in.Now.IsZero() && !a.NotAfter.IsZero() && in.Now.After(a.NotAfter)
		if !expired {
			c.known = append(c.known, a)
		}
	}
	slices.SortFunc(c.known, func(a, b *Announcement) int { return a.ID.Compare(b.ID) })
	if i := slices.IndexFunc(c.known, func(a *Announcement) bool { return a.ID == in.Self }); i >= 0 {
		c.self = c.known[i]
	}
	for _, a := range c.known {
		for _, g := range a.Grants {
			if wellFormed(g.Prefix) {
				c.claims.add(g.Prefix, claim{g.Claim, g.Prefix, a})
			}
		}
		for _, r := range a.Routes {
			if wellFormed(r.Prefix) && c.ofOwnSite(a) && granted(a, r.Prefix) && !a.Left {
				c.own.add(r.Prefix, a)
			}
		}
	}
	for _, l := range in.Local {
		if l.Prefix.IsValid() {
			c.local[unmapped(l.Prefix).Masked()] = l.Reason
		}
	}
}

// choosePeers makes a peer of every gateway with a proven path. WireGuard cannot tell apart two peers with the same key,
// so only the gateway with the lower ID becomes a peer.
func (c *computation) choosePeers() {
	if c.self != nil {
		c.keys[c.self.WireGuard] = c.self
	}
	// c.known is ascending by ID, so the gateway with the lower ID takes a key first.
	for _, a := range c.known {
		if a.Left || a.ID == c.in.Self || !c.in.Proven[a.ID] || a.WireGuard == (trust.ExchangeKey{}) {
			continue
		}
		if other := c.keys[a.WireGuard]; other != nil {
			c.refuse(a, hostPrefix(a.Overlay), fmt.Sprintf("its wireguard key is also that of %s", other.Name))
			continue
		}
		c.keys[a.WireGuard] = a
		p := Peer{ID: a.ID, Name: a.Name, Site: a.Site, WireGuard: a.WireGuard}
		// A gateway with an unusable overlay address still becomes a peer, but without that address.
		if reason := c.overlayFault(a.Overlay); reason != "" {
			c.refuse(a, hostPrefix(a.Overlay), reason)
		} else {
			c.usedOverlay[a.Overlay] = true
			p.Overlay = a.Overlay
			p.Allowed = append(p.Allowed, hostPrefix(a.Overlay))
		}
		c.peers[a.ID] = len(c.out.Peers)
		if c.out.Peers == nil { // allocated for the first peer, so that the list is nil without peers
			c.out.Peers = make([]Peer, 0, min(len(c.known), len(c.in.Proven)))
		}
		c.out.Peers = append(c.out.Peers, p)
	}
}

// overlayFault says why an overlay address cannot be used, or returns "".
func (c *computation) overlayFault(addr netip.Addr) string {
	switch {
	case !addr.Is6() || addr.Is4In6() || addr.Zone() != "":
		return "its overlay address is not an ipv6 address"
	case c.in.Overlay.IsValid() && !c.in.Overlay.Contains(addr):
		return fmt.Sprintf("its overlay address lies outside of %v", c.in.Overlay)
	case c.usedOverlay[addr], c.self != nil && c.self.Overlay == addr:
		return "its overlay address is also that of another gateway"
	}
	return ""
}

// classifyRoute records one announced route as an offer, or else as refused, conflicting or standby.
// It records nothing for a gateway that has left, and at most a conflict for this gateway itself.
// The first failed check decides: the route must be granted, must not lose to another site's claim, must not belong to
// this gateway's LAN, and must be acceptable to this gateway.
func (c *computation) classifyRoute(a *Announcement, r meshtypes.Route) {
	if a.Left {
		return
	}
	if !wellFormed(r.Prefix) {
		c.refuse(a, r.Prefix, "not a prefix")
		return
	}
	if !granted(a, r.Prefix) {
		c.refuse(a, r.Prefix, "outside of its grants")
		return
	}
	if winner, loser, beaten := c.betterClaim(a, r.Prefix); beaten {
		c.out.Conflicts = append(c.out.Conflicts, Conflict{
			Prefix: r.Prefix,
			Winner: winner.holder.Name, WinnerSite: winner.holder.Site,
			Loser: a.Name, LoserSite: a.Site,
			Reason: conflictReason(winner, loser),
		})
		return
	}
	switch {
	case a.ID == c.in.Self:
		return
	case c.ofOwnSite(a):
		c.addStandby(a, r.Prefix, "of this site: its networks are not routed into the overlay")
		return
	case c.self != nil && sameSite(a, c.self): // the same site but no shared LAN, so one of the two is standalone
		// Such a route goes through the overlay, unless this gateway or its LAN announces the same addresses,
		// as the replicas of a program do.
		if other, overlaps := c.own.firstOverlap(r.Prefix); overlaps {
			c.addStandby(a, r.Prefix, fmt.Sprintf("of this site: it overlaps what %s announces", other.Name))
			return
		}
	}
	if reason := c.routeFault(a, r.Prefix); reason != "" {
		c.refuse(a, r.Prefix, reason)
		return
	}
	_, usable := c.peers[a.ID]
	others := c.offers[r.Prefix]
	if others == nil {
		c.offered = append(c.offered, r.Prefix)
	}
	c.offers[r.Prefix] = append(others, offer{a, r.Priority, usable, c.in.Alive[a.ID]})
}

// listAttached fills Desired.Attached for the gateway a. It adds each prefix of a's attached peers that would pass the
// checks of classifyRoute, whether or not a announces that prefix at present.
func (c *computation) listAttached(a *Announcement) {
	for _, p := range a.Attached {
		if a.Left || c.ofOwnSite(a) || !wellFormed(p) || !granted(a, p) {
			continue
		}
		if _, _, beaten := c.betterClaim(a, p); !beaten && c.routeFault(a, p) == "" {
			c.out.Attached = append(c.out.Attached, p)
		}
	}
}

// betterClaim checks whether another site has a better claim to p than the site of a. A grant of a must cover p.
// rival is the best claim of another site that overlaps p, own is the best claim of a's site that covers p, and
// beaten says that rival wins.
//
// The imports can overrule a claim: if they accept p from a's organisation but not from a rival's organisation, the rival's
// claim does not count. They never overrule a claim of this gateway's own site.
func (c *computation) betterClaim(a *Announcement, p netip.Prefix) (rival, own claim, beaten bool) {
	var hasRival, hasOwn bool
	for cl := range c.claims.overlapping(p) {
		switch {
		case cl.holder.Org != a.Org && !c.ofOwnSite(cl.holder) && c.in.Imports.prefers(a.Org, cl.holder.Org, p):
			// The imports overrule this claim.
		case !sameSite(cl.holder, a):
			if !hasRival || cl.before(rival) {
				rival, hasRival = cl, true
			}
		case cl.prefix.Bits() <= p.Bits(): // a grant of a's site that covers p
			if !hasOwn || cl.before(own) {
				own, hasOwn = cl, true
			}
		}
	}
	return rival, own, hasRival && rival.before(own)
}

// before reports whether cl is the better claim. It is a total order over the claims of different sites.
// Signed certificates have different hashes, so the names of the sites break a tie only for inputs that were never signed.
func (cl claim) before(other claim) bool {
	switch {
	case cl.claim.Before(other.claim):
		return true
	case other.claim.Before(cl.claim):
		return false
	}
	return siteOrder(cl.holder, other.holder) < 0
}

// conflictReason names the first criterion by which the winner's claim is better.
func conflictReason(winner, loser claim) string {
	w, l := winner.claim, loser.claim
	switch {
	case w.Delegated != l.Delegated:
		return fmt.Sprintf("overlaps the grant %v of %s, in the range of organisation %s", winner.prefix, winner.holder.Site, winner.holder.Org)
	case w.Delegation != l.Delegation:
		return fmt.Sprintf("overlaps the grant %v of %s: delegation %d before %d", winner.prefix, winner.holder.Site, w.Delegation, l.Delegation)
	case w.Grant != l.Grant:
		return fmt.Sprintf("overlaps the grant %v of %s: grant %d before %d", winner.prefix, winner.holder.Site, w.Grant, l.Grant)
	}
	return fmt.Sprintf("overlaps the grant %v of %s: smaller certificate hash", winner.prefix, winner.holder.Site)
}

// routeFault says why a route of another site cannot be installed on this gateway, or returns "".
func (c *computation) routeFault(from *Announcement, p netip.Prefix) string {
	if c.in.Overlay.IsValid() && c.in.Overlay.Overlaps(p) {
		return fmt.Sprintf("overlaps the overlay block %v", c.in.Overlay)
	}
	if a, overlaps := c.own.firstOverlap(p); overlaps {
		return fmt.Sprintf("overlaps what %s of this site announces", a.Name)
	}
	if reason, local := c.local[p]; local {
		return cmp.Or(reason, "stays with this host")
	}
	return c.in.Imports.refusal(from.Org, p)
}

// chooseRoutes makes the best offer for each prefix a route, and the other offers standby.
// Every offered prefix goes into Desired.Held, so that its packets do not follow a default route. If no gateway that
// offers a prefix is a peer, the prefix gets no route, and all its offers are standby.
func (c *computation) chooseRoutes() {
	c.offered = slices.DeleteFunc(c.offered, c.yieldsToPartner)
	c.out.Held = appendSortedByPrefix(nil, c.offered, &c.sortKeys, func(p *netip.Prefix) netip.Prefix { return *p })
	for i, p := range c.out.Held {
		offers := c.offers[p]
		slices.SortFunc(offers, compareOffers)
		best := offers[0]
		if !best.usable {
			for _, o := range offers {
				c.addStandby(o.from, p, o.whyStandby(best))
			}
			continue
		}
		r := Route{Prefix: p, Peer: best.from.ID, Name: best.from.Name, Site: best.from.Site, Why: best.whyChosen(offers[1:])}
		for _, o := range offers[1:] {
			r.Standby = append(r.Standby, o.from.Name)
			c.addStandby(o.from, p, o.whyStandby(best))
		}
		c.out.Routes = slices.Grow(c.out.Routes, len(c.out.Held)-i) // room for all remaining prefixes
		c.out.Routes = append(c.out.Routes, r)
		peer := &c.out.Peers[c.peers[r.Peer]]
		peer.Allowed = append(peer.Allowed, p)
	}
}

// yieldsToPartner reports whether p is a LAN address that only dead gateways announce, while a live gateway on their LAN is
// active for the prefix around p. That gateway then carries the traffic, so that an operator can reach the dead one to
// repair it. yieldsToPartner records the offers for p as standby.
func (c *computation) yieldsToPartner(p netip.Prefix) bool {
	offers := c.offers[p]
	isLive := func(o offer) bool { return o.usable && o.alive }
	isAttached := func(o offer) bool { return slices.ContainsFunc(o.from.Attached, p.Overlaps) }
	if !p.IsSingleIP() || slices.ContainsFunc(offers, isLive) || slices.ContainsFunc(offers, isAttached) {
		return false
	}
	var around []offer
	for bits := p.Bits() - 1; bits >= 0 && around == nil; bits-- {
		around = c.offers[netip.PrefixFrom(p.Addr(), bits).Masked()]
	}
	if around == nil {
		return false
	}
	active := slices.MinFunc(around, compareOffers)
	isElsewhere := func(o offer) bool { return !o.from.Placement().SharesLAN(active.from.Placement()) }
	if !isLive(active) || slices.ContainsFunc(offers, isElsewhere) {
		return false
	}
	for _, o := range offers {
		c.addStandby(o.from, p, "does not answer, and is reached through "+active.from.Name)
	}
	return true
}

// compareOffers orders the best first.
func compareOffers(a, b offer) int {
	return cmp.Or(
		trueFirst(a.usable, b.usable),
		trueFirst(a.alive, b.alive),
		cmp.Compare(a.priority, b.priority),
		a.from.ID.Compare(b.from.ID),
	)
}

// whyChosen says why o is the best offer. others are the remaining offers, best first.
func (o offer) whyChosen(others []offer) string {
	kept := ""
	if !o.alive {
		kept = "; does not answer, kept so that nothing leaks"
	}
	switch {
	case len(others) == 0:
		return "only gateway that announces it" + kept
	case !others[0].usable:
		return "only gateway with a validated path" + kept
	case o.alive && !others[0].alive:
		return "answers, others do not"
	case o.priority != others[0].priority:
		return fmt.Sprintf("priority %d before %d", o.priority, others[0].priority) + kept
	}
	return "lowest id of equal priority" + kept
}

// whyStandby says why o is not in use, given the best offer for its prefix.
func (o offer) whyStandby(best offer) string {
	switch {
	case !o.usable:
		return "no path to it is validated"
	case best.alive && !o.alive:
		return "does not answer"
	case o.priority != best.priority:
		return fmt.Sprintf("priority %d after %d", o.priority, best.priority)
	}
	return "higher id of equal priority"
}

// finish sorts the lists of the result.
func (c *computation) finish() {
	slices.SortFunc(c.out.Attached, netip.Prefix.Compare)
	for i := range c.out.Peers {
		slices.SortFunc(c.out.Peers[i].Allowed, netip.Prefix.Compare)
	}
	// The sort is stable, so the entries for one prefix keep the order of their offers.
	c.out.Standby = appendSortedByPrefix(nil, c.standbys, &c.sortKeys, func(s *Standby) netip.Prefix { return s.Prefix })
	slices.SortStableFunc(c.out.Conflicts, func(a, b Conflict) int {
		return cmp.Or(a.Prefix.Compare(b.Prefix), strings.Compare(a.Loser, b.Loser))
	})
	slices.SortStableFunc(c.out.Refused, func(a, b Refused) int {
		return cmp.Or(a.Prefix.Compare(b.Prefix), strings.Compare(a.Name, b.Name))
	})
}

// refuse records why a prefix of gateway a is not installed, unless a is this gateway.
func (c *computation) refuse(a *Announcement, p netip.Prefix, reason string) {
	if a.ID != c.in.Self {
		toImport := ""
		if reason == c.in.Imports.refusal(a.Org, p) {
			toImport = c.in.Imports.remedy(a.Org, p)
		}
		ofHost, isLocal := c.local[p]
		collides := isLocal && reason == ofHost && c.in.Imports.refusal(a.Org, p) == ""
		c.out.Refused = append(c.out.Refused, Refused{p, a.ID, a.Name, a.Site, reason, toImport, collides})
	}
}

// addStandby records a valid route of gateway a that is not in use.
func (c *computation) addStandby(a *Announcement, p netip.Prefix, why string) {
	c.standbys = append(c.standbys, Standby{p, a.ID, a.Name, a.Site, why})
}

// ofOwnSite reports whether a is this gateway, or another gateway on the LAN of this gateway's site.
// If this gateway has no announcement, the name of the site decides alone.
func (c *computation) ofOwnSite(a *Announcement) bool {
	if c.self != nil {
		return a == c.self || a.Placement().SharesLAN(c.self.Placement())
	}
	return a.ID == c.in.Self || a.Site == c.in.Site
}

// Placement returns the site of the gateway, and whether the gateway is connected to the networks of that site.
func (a *Announcement) Placement() site.Placement {
	return site.Placement{Site: site.ID{Organisation: a.Org, Name: a.Site}, Standalone: a.Standalone}
}

func sameSite(a, b *Announcement) bool { return siteOrder(a, b) == 0 }

func siteOrder(a, b *Announcement) int {
	return cmp.Or(strings.Compare(a.Org, b.Org), strings.Compare(a.Site, b.Site))
}

// granted reports whether p lies within a grant of a.
func granted(a *Announcement, p netip.Prefix) bool {
	return slices.ContainsFunc(a.Grants, func(g Grant) bool { return wellFormed(g.Prefix) && within(p, g.Prefix) })
}

// trueFirst is a comparison function that orders true before false.
func trueFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return -1
	}
	return 1
}

// emptied clears m and returns it, or returns a new map if m is nil.
func emptied[K comparable, V any](m map[K]V) map[K]V {
	if m == nil {
		return make(map[K]V)
	}
	clear(m)
	return m
}
