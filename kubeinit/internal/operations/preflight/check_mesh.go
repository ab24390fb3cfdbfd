package preflight

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/facts"
)

// The checks of the mesh use only the status that meshd reports on each gateway. For traffic to pass between two sites, meshd
// must run, a gateway must announce each host's address, and the gateways of the other site must have a route to that
// address and a peer that is up.
//
// The parameter announced maps the name of a gateway to the prefixes that it announces. Only a working gateway has an entry:
// meshd runs on that gateway, and the mesh has not revoked it.

// checkMesh checks the status that meshd reports on the gateways. A single site without members needs no mesh.
func (ck *checker) checkMesh() {
	if len(ck.inv.Sites) < 2 && len(ck.inv.Members()) == 0 {
		return
	}
	announced := ck.checkGateways()
	if len(announced) == 0 {
		return
	}
	for i := range ck.inv.Sites {
		if s := &ck.inv.Sites[i]; s.Mesh != inventory.MeshNone {
			ck.checkAnnouncements(s, announced)
			ck.checkNextHop(s)
		}
	}
	ck.checkSameMesh()
	ck.checkSiteReachability(announced)
	ck.checkRelays()
}

// checkGateways reports the gateways on which meshd does not run, the revoked hosts, and the hosts that have yet to join the mesh.
// It returns the announced prefixes of all other gateways, by name.
func (ck *checker) checkGateways() map[string][]netip.Prefix {
	announced := make(map[string][]netip.Prefix)
	var outside []string
	for i := range ck.inv.Sites {
		for _, name := range ck.inv.Sites[i].Gateways {
			r := ck.reports[name]
			switch {
			case r == nil || r.Facts == nil: // another finding says why the facts are missing
			case ck.isRevoked(name):
				ck.add(check.MeshRevoked, SeverityError, []string{name}, name+" is no longer a member of the mesh: "+r.Facts.Mesh.Excluded,
					"kubeinit reset -f FILE "+name+" && kubeinit apply -f FILE")
			case r.Facts.Mesh != nil:
				announced[name] = r.Facts.Mesh.Announced
			case ck.isOutside(name):
				outside = append(outside, name)
			case ck.inv.Sites[i].Mesh == inventory.MeshNode:
				ck.add(check.MeshDown, SeverityError, []string{name}, name+" is a member of the mesh, and meshd does not run there",
					"on "+name+": systemctl start meshd && meshd status")
			case ck.inv.Sites[i].Mesh == inventory.MeshMeshd:
				ck.add(check.MeshDown, SeverityError, []string{name},
					fmt.Sprintf("%s is the gateway of site %s, and meshd does not run there", name, ck.inv.Sites[i].Name),
					"on "+name+": systemctl start meshd && meshd status")
			}
		}
	}
	ck.addOutsideNote(outside)
	ck.checkMeshPort()
	return announced
}

func contains(prefixes []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(prefixes, func(p netip.Prefix) bool { return p.Contains(a) })
}

// checkAnnouncements reports the nodes and load balancers of a site whose address no gateway announces. It checks the addresses
// of the second family only if all primary addresses are announced.
func (ck *checker) checkAnnouncements(s *inventory.Site, announced map[string][]netip.Prefix) {
	// findUnannounced returns the hosts whose address is not announced, and the first of those addresses.
	findUnannounced := func(address func(*inventory.Host) netip.Addr) (hosts []string, first netip.Addr) {
		for i := range ck.inv.Hosts {
			h := &ck.inv.Hosts[i]
			a := address(h)
			if h.Site != s.Name || !h.InCluster() || !a.IsValid() || isMemberWithoutStatus(s, h.Name, announced) {
				continue
			}
			if !ck.isAnnounced(s, a, announced) {
				hosts = append(hosts, h.Name)
				first = cmp.Or(first, a)
			}
		}
		return hosts, first
	}
	hosts, addr := findUnannounced(func(h *inventory.Host) netip.Addr { return h.NodeIP })
	for _, h := range hosts {
		ck.unannounced[h] = true
	}
	if len(hosts) == 0 {
		hosts, addr = findUnannounced(func(h *inventory.Host) netip.Addr { return h.SecondIP })
	}
	if len(hosts) > 0 {
		ck.add(check.AddressNotAnnounced, SeverityError, hosts,
			fmt.Sprintf("no gateway announces a route to %s of %s, so other sites do not reach it", addr, list(hosts)),
			fmt.Sprintf("on the gateway of site %s: meshd routes   # then add a prefix with %s to announce: in meshd.yaml, or correct nodeIP", s.Name, addr))
	}
}

// isAnnounced reports whether a gateway announces the address a of a host in site s. For a site with meshd, only the site's own
// gateways count. Any other site is attached to a gateway of another site, so all gateways count.
func (ck *checker) isAnnounced(s *inventory.Site, a netip.Addr, announced map[string][]netip.Prefix) bool {
	known := false // a gateway that counts has given its status
	for gateway, prefixes := range announced {
		if (s.Mesh == inventory.MeshMeshd || s.Mesh == inventory.MeshNode) && !slices.Contains(s.Gateways, gateway) {
			continue
		}
		known = true
		if contains(prefixes, a) {
			return true
		}
	}
	return !known // without the status of any such gateway, the address is assumed to be announced
}

// unreachableSite is a site that a gateway does not reach.
type unreachableSite struct {
	gateway  string          // the gateway's name in the inventory
	from, to *inventory.Site // the gateway's own site, and the site that it does not reach
	why      string          // the cause, for the text of the finding
	silent   bool            // the gateway knows gateways of the other site, and none of those answers
}

// checkSiteReachability reports the sites that gateways do not reach. Two gateways that get no answer from each other's sites
// share one finding. If no gateway of a site reaches another site, ck.partitioned records that, so that the network checks
// do not report the same paths again.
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
		// reverse is the index of the same failure as a gateway of the other site sees it, or -1.
		reverse := slices.IndexFunc(unreachable, func(o unreachableSite) bool {
			return o.silent && u.silent && o.from == u.to && o.to == u.from && slices.Contains(u.to.Gateways, o.gateway)
		})
		if reverse < 0 {
			ck.add(check.MeshNoRoute, SeverityError, []string{u.gateway},
				fmt.Sprintf("the gateway %s of site %s does not reach site %s: %s", u.gateway, u.from.Name, u.to.Name, u.why), fix)
			continue
		}
		other := &unreachable[reverse]
		reported[other] = true
		ck.add(check.MeshNoRoute, SeverityError, []string{u.gateway, other.gateway},
			fmt.Sprintf("the gateways %s of site %s and %s of site %s do not reach each other, so nothing passes between these sites",
				u.gateway, u.from.Name, other.gateway, u.to.Name),
			fix+"   # then let the UDP ports of meshd pass between the two")
	}
}

// anyGatewayReaches reports whether a working gateway of the site from reaches the site to.
func anyGatewayReaches(from, to *inventory.Site, announced map[string][]netip.Prefix, unreachable []unreachableSite) bool {
	for _, gateway := range from.Gateways {
		_, works := announced[gateway]
		fails := slices.ContainsFunc(unreachable, func(u unreachableSite) bool { return u.gateway == gateway && u.to == to })
		if works && !fails {
			return true
		}
	}
	return false
}

// unreachableSites returns, for each working gateway, the other sites that the gateway does not reach. It leaves out
// the sites without a mesh, and the sites whose hosts are all skipped or all unreachable over SSH (ck.absentSites).
func (ck *checker) unreachableSites(announced map[string][]netip.Prefix) []unreachableSite {
	var unreachable []unreachableSite
	for i := range ck.inv.Sites {
		s := &ck.inv.Sites[i]
		for _, gateway := range s.Gateways {
			if _, works := announced[gateway]; !works || s.Mesh == inventory.MeshNone {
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

// mustAnswer reports whether a site has a host that should be up in the mesh. Otherwise a peer that is down there is no fault:
// meshd also lists the members that the run skips, and the members that were reset and are about to join again.
func (ck *checker) mustAnswer(s *inventory.Site) bool {
	return slices.ContainsFunc(ck.inv.Hosts, func(h inventory.Host) bool { return h.Site == s.Name && ck.isExpectedInMesh(h.Name) })
}

// isExpectedInMesh reports whether the gateways should have a route to the named host.
func (ck *checker) isExpectedInMesh(name string) bool {
	skipped := ck.reports[name].Reason == ReasonSkipped
	return !skipped && !ck.isOutside(name) && !ck.isRevoked(name)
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
	var sites []string // the names that the mesh has for the site t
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
				ck.add(check.MeshRelayed, SeverityNote, []string{name},
					fmt.Sprintf("%s reaches %s of site %s through a relay", name, p.Gateway, p.Site),
					fmt.Sprintf("on %s: meshd ping %s   # and open the UDP port of one of the two, or name an endpoint that can be reached", name, p.Gateway))
			}
		}
	}
}
