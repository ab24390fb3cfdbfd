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
	gateway  string // in the inventory
	from, to *inventory.Site
	why      string
	silent   bool // gateways of the site are known, and none answers
}

// reach finds the sites that gateways do not reach. Two that do not reach each other are one finding.
func (ck *checker) reach(announced map[string][]netip.Prefix) {
	unreachable := ck.unreachableSites(announced)
	reported := make(map[*unreachableSite]bool)
	for i := range unreachable {
		l := &unreachable[i]
		if !slices.ContainsFunc(l.from.Gateways, func(g string) bool { // one that reaches it
			_, runs := announced[g]
			return runs && !slices.ContainsFunc(unreachable, func(o unreachableSite) bool { return o.gateway == g && o.to == l.to })
		}) {
			ck.partitioned[[2]string{l.from.Name, l.to.Name}] = true
		}
		if reported[l] {
			continue
		}
		fix := "on " + l.gateway + ": meshd status"
		if peers := ck.peersIn(ck.reports[l.gateway].Facts.Mesh, l.to); len(peers) > 0 {
			fix += " && meshd ping " + peers[0].Gateway
		}
		at := slices.IndexFunc(unreachable, func(o unreachableSite) bool {
			return o.silent && l.silent && o.from == l.to && o.to == l.from && slices.Contains(l.to.Gateways, o.gateway)
		})
		if at < 0 {
			ck.add("mesh-no-route", SeverityError, []string{l.gateway},
				fmt.Sprintf("the gateway %s of site %s does not reach site %s: %s", l.gateway, l.from.Name, l.to.Name, l.why), fix)
			continue
		}
		other := &unreachable[at]
		reported[other] = true
		ck.add("mesh-no-route", SeverityError, []string{l.gateway, other.gateway},
			fmt.Sprintf("the gateways %s of site %s and %s of site %s do not reach each other, so nothing passes between these sites", l.gateway, l.from.Name, other.gateway, l.to.Name),
			fix+"   # then let the UDP ports of meshd pass between the two")
	}
}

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
				if t.Name == s.Name || t.Mesh == inventory.MeshNone || ck.lost[t.Name] {
					continue
				}
				if why, silent := ck.unreached(ck.reports[gateway].Facts.Mesh, t, announced); why != "" {
					unreachable = append(unreachable, unreachableSite{gateway, s, t, why, silent})
				}
			}
		}
	}
	return unreachable
}

// unreached says why a gateway does not reach a site; empty if it does.
func (ck *checker) unreached(m *facts.Mesh, t *inventory.Site, announced map[string][]netip.Prefix) (why string, silent bool) {
	prefixes := slices.Clone(m.Announced) // of a site that is attached to this gateway
	for _, r := range m.Routes {
		prefixes = append(prefixes, r.Prefix)
	}
	for i := range ck.inv.Hosts {
		h := &ck.inv.Hosts[i]
		if h.Site == t.Name && h.InCluster() && ck.reports[h.Name].Reason != ReasonSkipped && !ck.outside(h.Name) && ck.isAnnounced(t, h.NodeIP, announced) && !contains(prefixes, h.NodeIP) {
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
	return slices.ContainsFunc(ck.inv.Hosts, func(h inventory.Host) bool {
		return h.Site == s.Name && ck.reports[h.Name].Reason != ReasonSkipped && !ck.outside(h.Name)
	})
}

// peersIn returns the gateways of a site as one in the mesh knows them. Gateways and sites need not
// have the names there that they have in the inventory: what they call themselves
// counts, and who announces the addresses of the site's hosts.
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

// relays notes paths that go through a third gateway, each once.
func (ck *checker) relays() {
	noted := make(map[[2]string]bool)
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
