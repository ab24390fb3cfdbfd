package preflight

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// unreachableSite is a site that a gateway does not reach.
type unreachableSite struct {
	gateway  string          // the gateway's name in the inventory
	from, to *inventory.Site // the gateway's own site, and the site that it does not reach
	why      string          // the cause, for the text of the finding
	silent   bool            // the gateway knows gateways of the other site, and none of those answers
}

// checkSiteReachability reports the sites that gateways do not reach, and fills ck.partitioned. Two gateways that get no answer
// from each other's sites share one finding.
func (ck *checker) checkSiteReachability(announced map[string][]netip.Prefix) {
	unreachable := ck.unreachableSites(announced)
	reported := make(map[*unreachableSite]bool)
	for i := range unreachable {
		u := &unreachable[i]
		if !anyGatewayReaches(u.from, u.to, announced, unreachable) {
			ck.partitioned[[2]string{u.from.Name, u.to.Name}] = true
		}
		if reported[u] {
			continue
		}
		fix := "on " + u.gateway + ": meshd status"
		if peers := ck.peersIn(ck.reports[u.gateway].Facts.Mesh, u.to); len(peers) > 0 {
			fix += " && meshd ping " + peers[0].Gateway
		}
		reverse := slices.IndexFunc(unreachable, func(o unreachableSite) bool {
			return o.silent && u.silent && o.from == u.to && o.to == u.from && slices.Contains(u.to.Gateways, o.gateway)
		})
		if reverse < 0 {
			ck.add("mesh-no-route", SeverityError, []string{u.gateway},
				fmt.Sprintf("the gateway %s of site %s does not reach site %s: %s", u.gateway, u.from.Name, u.to.Name, u.why), fix)
			continue
		}
		other := &unreachable[reverse]
		reported[other] = true
		ck.add("mesh-no-route", SeverityError, []string{u.gateway, other.gateway},
			fmt.Sprintf("the gateways %s of site %s and %s of site %s do not reach each other, so nothing passes between these sites",
				u.gateway, u.from.Name, other.gateway, u.to.Name),
			fix+"   # then let the UDP ports of meshd pass between the two")
	}
}

// anyGatewayReaches reports whether a gateway of the site from runs meshd, and reaches the site to.
func anyGatewayReaches(from, to *inventory.Site, announced map[string][]netip.Prefix, unreachable []unreachableSite) bool {
	for _, gateway := range from.Gateways {
		_, runs := announced[gateway]
		fails := slices.ContainsFunc(unreachable, func(u unreachableSite) bool { return u.gateway == gateway && u.to == to })
		if runs && !fails {
			return true
		}
	}
	return false
}

// unreachableSites returns, for each gateway that runs meshd, the other sites that the gateway does not reach. It leaves out
// the sites without a mesh, and those in ck.absentSites.
func (ck *checker) unreachableSites(announced map[string][]netip.Prefix) []unreachableSite {
	var unreachable []unreachableSite
	for i := range ck.inv.Sites {
		s := &ck.inv.Sites[i]
		for _, gateway := range s.Gateways {
			if _, runs := announced[gateway]; !runs || s.Mesh == inventory.MeshNone {
				continue
			}
			for k := range ck.inv.Sites {
				t := &ck.inv.Sites[k]
				if t.Name == s.Name || t.Mesh == inventory.MeshNone || ck.absentSites[t.Name] {
					continue
				}
				if why, silent := ck.whyUnreachable(ck.reports[gateway].Facts.Mesh, t, announced); why != "" {
					unreachable = append(unreachable, unreachableSite{gateway, s, t, why, silent})
				}
			}
		}
	}
	return unreachable
}

// whyUnreachable says why the gateway with the status m does not reach the site t. why is empty if the gateway reaches the site.
// silent says that the gateway has the routes, but no gateway of t answers.
func (ck *checker) whyUnreachable(m *facts.Mesh, t *inventory.Site, announced map[string][]netip.Prefix) (why string, silent bool) {
	prefixes := slices.Clone(m.Announced) // a gateway announces the sites that are attached to it, and so reaches them
	for _, r := range m.Routes {
		prefixes = append(prefixes, r.Prefix)
	}
	for i := range ck.inv.Hosts {
		h := &ck.inv.Hosts[i]
		if h.Site != t.Name || !h.InCluster() || !ck.isExpectedInMesh(h.Name) {
			continue
		}
		// checkAnnouncements reports an address that is not announced.
		if ck.isAnnounced(t, h.NodeIP, announced) && !contains(prefixes, h.NodeIP) {
			return "it has no route to " + h.NodeIP.String(), false
		}
	}
	if !ck.mustAnswer(t) {
		return "", false
	}
	peers := ck.peersIn(m, t)
	if len(peers) > 0 && !slices.ContainsFunc(peers, func(p facts.MeshPeer) bool { return p.State == "up" }) {
		return "no gateway there answers", true
	}
	return "", false
}

// mustAnswer reports whether this run needs a host of a site in the mesh now. The mesh also remembers the members that the run
// skips, and those that were reset and are about to join again.
func (ck *checker) mustAnswer(s *inventory.Site) bool {
	return slices.ContainsFunc(ck.inv.Hosts, func(h inventory.Host) bool { return h.Site == s.Name && ck.isExpectedInMesh(h.Name) })
}

// isExpectedInMesh reports whether the named host is neither skipped by the run nor yet to join the mesh.
func (ck *checker) isExpectedInMesh(name string) bool {
	return ck.reports[name].Reason != ReasonSkipped && !ck.isOutside(name)
}

// peersIn returns the peers in a gateway's status m that are gateways of the site t. Gateways and sites may have other names
// in the mesh than in the inventory. A peer therefore also matches by the name that a gateway of t reports for itself, or
// because the peer's site announces the address of a host of t.
func (ck *checker) peersIn(m *facts.Mesh, t *inventory.Site) []facts.MeshPeer {
	gateways := slices.Clone(t.Gateways)
	for _, g := range t.Gateways {
		if r := ck.reports[g]; r != nil && r.Facts != nil && r.Facts.Mesh != nil {
			gateways = append(gateways, r.Facts.Mesh.Gateway)
		}
	}
	var sites []string
	for i := range ck.inv.Hosts {
		if h := &ck.inv.Hosts[i]; h.Site == t.Name {
			for _, r := range m.Routes {
				if r.Prefix.Contains(h.NodeIP) {
					sites = append(sites, r.Site)
				}
			}
		}
	}
	var peers []facts.MeshPeer
	for _, p := range m.Peers {
		if slices.Contains(gateways, p.Gateway) || slices.Contains(sites, p.Site) {
			peers = append(peers, p)
		}
	}
	return peers
}

// checkRelays adds a note for each pair of gateways whose path leads through a relay.
func (ck *checker) checkRelays() {
	noted := make(map[[2]string]bool) // the directions that have a note; the reverse direction gets no second note
	for i := range ck.inv.Sites {
		for _, name := range ck.inv.Sites[i].Gateways {
			r := ck.reports[name]
			if r == nil || r.Facts == nil || r.Facts.Mesh == nil {
				continue
			}
			m := r.Facts.Mesh
			for _, p := range m.Peers {
				if !p.Relayed || p.State != "up" || noted[[2]string{p.Gateway, m.Gateway}] {
					continue
				}
				noted[[2]string{m.Gateway, p.Gateway}] = true
				ck.add("mesh-relayed", SeverityNote, []string{name},
					fmt.Sprintf("%s reaches %s of site %s through a relay", name, p.Gateway, p.Site),
					fmt.Sprintf("on %s: meshd ping %s   # and open the UDP port of one of the two, or name an endpoint that can be reached", name, p.Gateway))
			}
		}
	}
}
