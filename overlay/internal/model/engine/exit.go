package engine

import (
	"cmp"
	"math"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Exit is the gateway of Inputs.ExitNode that is in use. It has no Prefixes if there is none.
type Exit struct {
	Peer trust.GatewayID
	Name string
	// Families are those that the gateway offers.
	Families site.Exit
	// Prefixes are the internet without the addresses of the mesh. They are not in Peer.Allowed, because they say
	// nothing about who has sent a packet. The device has both lists.
	Prefixes []netip.Prefix
	// Trouble says why no packet gets to the internet, or is empty.
	Trouble string
}

// chooseExit picks a gateway of the exit's site as chooseRoutes does for a prefix, by the best priority of its routes.
// The number of working address families comes before the priority.
func (c *computation) chooseExit() {
	if c.in.ExitNode == (site.ID{}) {
		return
	}
	var offers []offer
	var granted []netip.Prefix
	c.out.Exit.Trouble = "the mesh has no such site"
	for _, a := range c.known {
		if a.Left {
			continue
		}
		for _, g := range a.Grants { // also while they have no route, so that the exit cannot answer in a site's place
			if c.ofOwnSite(a) {
				granted = append(granted, g.Prefix)
			} else {
				granted = c.in.Imports.AppendAccepted(granted, a.Org, g.Prefix)
			}
		}
		if a.Placement().Site != c.in.ExitNode {
			continue
		}
		c.out.Exit.Trouble = "no other gateway of that site offers an exit and is permitted to"
		if _, usable := c.peers[a.ID]; a.Exit != 0 && !c.ofOwnSite(a) {
			offers = append(offers, offer{a, bestPriority(a.Routes), usable, c.in.Alive[a.ID]})
		}
	}
	if len(offers) == 0 {
		return
	}
	best := slices.MinFunc(offers, func(a, b offer) int {
		return cmp.Or(first(a.usable, b.usable), first(a.alive, b.alive), cmp.Compare(workingFamilies(b.from), workingFamilies(a.from)), compareOffers(a, b))
	})
	if c.out.Exit.Trouble = ""; !best.usable || !best.alive {
		c.out.Exit.Trouble = "its gateway " + best.from.Name + " does not answer"
	}
	if best.usable {
		offered := slices.DeleteFunc(slices.Clone(site.Internet), func(p netip.Prefix) bool { return !best.from.Exit.Has(p) })
		c.out.Exit.Families = best.from.Exit
		c.out.Exit.Peer, c.out.Exit.Name, c.out.Exit.Prefixes = best.from.ID, best.from.Name, cidr.Difference(offered, granted)
	}
}

// yielding is router.DrainedPriority. A gateway that is drained or does not forward announces this value or a higher one.
const yielding = math.MaxUint16 - 1

// workingFamilies counts the address families that a gateway offers as an exit, and in which it does not yield.
func workingFamilies(a *Announcement) (n int) {
	for _, family := range site.Families {
		routes := slices.DeleteFunc(slices.Clone(a.Routes), func(r AnnouncedRoute) bool { return !family.Has(r.Prefix) })
		if a.Exit&family != 0 && max(bestPriority(routes), bestPriority(a.Routes)) < yielding {
			n++
		}
	}
	return n
}

func bestPriority(routes []AnnouncedRoute) (best uint16) {
	for i, r := range routes {
		if i == 0 || r.Priority < best {
			best = r.Priority
		}
	}
	return best
}

// devicePeers returns the peers with the allowed IPs of WireGuard.
func (d Desired) devicePeers() []Peer {
	if len(d.Exit.Prefixes) == 0 {
		return d.Peers
	}
	peers := slices.Clone(d.Peers)
	exit := &peers[slices.IndexFunc(peers, func(p Peer) bool { return p.ID == d.Exit.Peer })]
	exit.Allowed = slices.Concat(exit.Allowed, d.Exit.Prefixes)
	return peers
}
