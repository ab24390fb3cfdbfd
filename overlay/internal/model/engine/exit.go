package engine

import (
	"cmp"
	"math"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Exit is the gateway of Inputs.ExitNodes that is in use. It has no Prefixes if there is none.
type Exit struct {
	// Choice is the index of the gateway's site in Inputs.ExitNodes.
	Choice int
	Peer   trust.GatewayID
	Name   string
	// Families are the address families for which the gateway offers an exit.
	Families site.Exit
	// Prefixes are the internet without the addresses of the mesh. The WireGuard device has them as allowed IPs of the
	// exit peer. They are kept out of Peer.Allowed, because they say nothing about who has sent a packet.
	Prefixes []netip.Prefix
	// Faults says why the sites of Inputs.ExitNodes before the first working site are not usable.
	// A later site is listed only if it cannot serve at all: it is unknown, is this gateway's site, or offers no exit.
	Faults []ExitFault
	// Available says that the gateway answers.
	Available bool
}

// ExitFault is the reason why a site does not work as an exit.
type ExitFault struct {
	Cause   ExitCause
	Gateway string // empty for ExitUnknown
	Entry   int    // the index of the site in Inputs.ExitNodes
}

// ExitCause classifies an ExitFault.
type ExitCause int

// The causes, in the order of the progress towards a working exit.
const (
	ExitUnknown    ExitCause = iota // the mesh has no such site
	ExitOwnSite                     // the site is that of this gateway
	ExitNotOffered                  // no gateway of the site offers an exit
	ExitDown                        // the site's best gateway has no proven path or does not answer
	ExitYields                      // the site's best gateway is drained (taken out of service) or does not forward
)

func (f ExitFault) String() string {
	switch f.Cause {
	case ExitOwnSite:
		return "that is the site of this gateway"
	case ExitNotOffered:
		return "no gateway of that site offers an exit"
	case ExitDown:
		return "its gateway " + f.Gateway + " does not answer"
	case ExitYields:
		return "its gateway " + f.Gateway + " is drained or does not forward"
	}
	return "the mesh has no such site"
}

// Trouble says why no packet gets to the internet through the preferred site. It is empty if any site is available.
func (e Exit) Trouble() string {
	if e.Available || len(e.Faults) == 0 {
		return ""
	}
	return e.Faults[0].String()
}

// chooseExit picks the first site of Inputs.ExitNodes that works. If no site works, it falls back to a peer that answers
// but is drained or does not forward, and then to a peer that does not answer.
func (c *computation) chooseExit() {
	exit := &c.out.Exit
	var chosen offer
	foundWorking := false
	for i, id := range c.in.ExitNodes {
		best, fault := c.exitAt(id)
		works := fault == nil
		if !foundWorking && (works || best.isBetterFallback(chosen)) {
			chosen = best
			exit.Choice = i
		}
		if works {
			foundWorking = true
		} else if !foundWorking || fault.Cause <= ExitNotOffered { // see Exit.Faults
			fault.Entry = i
			exit.Faults = append(exit.Faults, *fault)
		}
	}
	if !chosen.usable {
		return
	}
	// The exit gets the internet in the address families that it offers, without the addresses of the mesh.
	offered := slices.DeleteFunc(slices.Clone(site.Internet), func(p netip.Prefix) bool { return !chosen.from.Exit.Has(p) })
	exit.Peer = chosen.from.ID
	exit.Name = chosen.from.Name
	exit.Families = chosen.from.Exit
	exit.Available = chosen.alive
	exit.Prefixes = cidr.Difference(offered, c.importedGrants())
}

// isBetterFallback reports whether o should replace chosen while no exit works. On a tie, the earlier site stays.
func (o offer) isBetterFallback(chosen offer) bool {
	if !o.usable {
		return false
	}
	return !chosen.usable || (o.alive && !chosen.alive)
}

// exitAt returns the best exit gateway of a site, and a fault unless that gateway works. The offer is zero if the site
// offers no exit. The best gateway is a peer, then answers probes, then has the most working address families, then has
// the lowest priority value among its routes, and then has the lowest ID.
func (c *computation) exitAt(id site.ID) (offer, *ExitFault) {
	var offers []offer
	var fault ExitFault // the zero value has the cause ExitUnknown
	for _, a := range c.known {
		switch {
		case a.Left || a.Placement().Site != id: // not a gateway of that site
		case c.ofOwnSite(a):
			fault = ExitFault{Cause: ExitOwnSite, Gateway: a.Name}
		case a.Exit == 0: // the gateway forwards no address family
			fault = ExitFault{Cause: ExitNotOffered, Gateway: a.Name}
		default:
			_, usable := c.peers[a.ID]
			offers = append(offers, offer{a, bestPriority(a.Routes), usable, c.in.Alive[a.ID]})
		}
	}
	if len(offers) == 0 {
		return offer{}, &fault
	}
	best := slices.MinFunc(offers, func(a, b offer) int {
		return cmp.Or(
			trueFirst(a.usable, b.usable),
			trueFirst(a.alive, b.alive),
			cmp.Compare(workingFamilies(b.from), workingFamilies(a.from)),
			compareOffers(a, b),
		)
	})
	switch {
	case !best.usable || !best.alive:
		return best, &ExitFault{Cause: ExitDown, Gateway: best.from.Name}
	case workingFamilies(best.from) == 0:
		return best, &ExitFault{Cause: ExitYields, Gateway: best.from.Name}
	}
	return best, nil
}

// importedGrants returns the addresses of the mesh that must not go to the exit: the grants of this site, and the accepted
// parts of all other grants. It includes the grants that have no route, so that the exit cannot answer in a site's place.
func (c *computation) importedGrants() (granted []netip.Prefix) {
	for _, a := range c.known {
		if a.Left {
			continue
		}
		for _, g := range a.Grants {
			if c.ofOwnSite(a) {
				granted = append(granted, g.Prefix)
			} else {
				granted = c.in.Imports.AppendAccepted(granted, a.Org, g.Prefix)
			}
		}
	}
	return granted
}

// drainedPriority equals router.DrainedPriority. A gateway that is drained or does not forward announces this value or a higher one.
const drainedPriority = math.MaxUint16 - 1

// workingFamilies counts the address families that a gateway offers as an exit, and in which it is not drained.
// The priorities of its routes show that. A family without routes takes the best priority of all routes.
func workingFamilies(a *Announcement) (n int) {
	for _, family := range site.Families {
		routes := slices.DeleteFunc(slices.Clone(a.Routes), func(r meshtypes.Route) bool { return !family.Has(r.Prefix) })
		// bestPriority is 0 for a family without routes, so that max then yields the best priority of all routes.
		if a.Exit&family != 0 && max(bestPriority(routes), bestPriority(a.Routes)) < drainedPriority {
			n++
		}
	}
	return n
}

// bestPriority returns the lowest priority value of the routes, or 0 if there are no routes.
func bestPriority(routes []meshtypes.Route) (best uint16) {
	for i, r := range routes {
		if i == 0 || r.Priority < best {
			best = r.Priority
		}
	}
	return best
}

// devicePeers returns the peers as WireGuard needs them: the allowed IPs of the exit peer include Exit.Prefixes.
func (d Desired) devicePeers() []Peer {
	if len(d.Exit.Prefixes) == 0 {
		return d.Peers
	}
	peers := slices.Clone(d.Peers)
	exit := &peers[slices.IndexFunc(peers, func(p Peer) bool { return p.ID == d.Exit.Peer })]
	exit.Allowed = slices.Concat(exit.Allowed, d.Exit.Prefixes)
	return peers
}
