package preflight

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/preflight/facts"
)

// lack is a gateway that does not reach a site.
type lack struct {
	gateway  string // in the inventory
	from, to *inventory.Site
	why      string
	silent   bool // gateways of the site are known, and none answers
}

// reach finds the sites that gateways do not reach. Two that do not reach each other are one fault.
func (j *judge) reach(announced map[string][]netip.Prefix) {
	lacks := j.lacks(announced)
	told := make(map[*lack]bool)
	for i := range lacks {
		l := &lacks[i]
		if !slices.ContainsFunc(l.from.Gateways, func(g string) bool { // one that reaches it
			_, runs := announced[g]
			return runs && !slices.ContainsFunc(lacks, func(o lack) bool { return o.gateway == g && o.to == l.to })
		}) {
			j.apart[[2]string{l.from.Name, l.to.Name}] = true
		}
		if told[l] {
			continue
		}
		cure := "on " + l.gateway + ": meshd status"
		if peers := j.peersIn(j.reports[l.gateway].Facts.Mesh, l.to); len(peers) > 0 {
			cure += " && meshd ping " + peers[0].Gateway
		}
		at := slices.IndexFunc(lacks, func(o lack) bool {
			return o.silent && l.silent && o.from == l.to && o.to == l.from && slices.Contains(l.to.Gateways, o.gateway)
		})
		if at < 0 {
			j.add("mesh-no-route", SeverityFault, []string{l.gateway},
				fmt.Sprintf("the gateway %s of site %s does not reach site %s: %s", l.gateway, l.from.Name, l.to.Name, l.why), cure)
			continue
		}
		other := &lacks[at]
		told[other] = true
		j.add("mesh-no-route", SeverityFault, []string{l.gateway, other.gateway},
			fmt.Sprintf("the gateways %s of site %s and %s of site %s do not reach each other, so nothing passes between these sites", l.gateway, l.from.Name, other.gateway, l.to.Name),
			cure+"   # then let the UDP ports of meshd pass between the two")
	}
}

func (j *judge) lacks(announced map[string][]netip.Prefix) []lack {
	var lacks []lack
	for i := range j.inv.Sites {
		s := &j.inv.Sites[i]
		for _, gateway := range s.Gateways {
			if _, runs := announced[gateway]; !runs || s.Mesh == inventory.MeshNone {
				continue
			}
			for k := range j.inv.Sites {
				t := &j.inv.Sites[k]
				if t.Name == s.Name || t.Mesh == inventory.MeshNone || j.lost[t.Name] {
					continue
				}
				if why, silent := j.unreached(j.reports[gateway].Facts.Mesh, t, announced); why != "" {
					lacks = append(lacks, lack{gateway, s, t, why, silent})
				}
			}
		}
	}
	return lacks
}

// unreached says why a gateway does not reach a site; empty if it does.
func (j *judge) unreached(m *facts.Mesh, t *inventory.Site, announced map[string][]netip.Prefix) (why string, silent bool) {
	prefixes := slices.Clone(m.Announced) // of a site that is attached to this gateway
	for _, r := range m.Routes {
		prefixes = append(prefixes, r.Prefix)
	}
	for i := range j.inv.Hosts {
		h := &j.inv.Hosts[i]
		if h.Site == t.Name && h.InCluster() && j.reports[h.Name].Reason != ReasonSkipped && !j.outside(h.Name) && j.isAnnounced(t, h.NodeIP, announced) && !contains(prefixes, h.NodeIP) {
			return "it has no route to " + h.NodeIP.String(), false
		}
	}
	if len(t.Gateways) > 0 && !slices.ContainsFunc(t.Gateways, func(g string) bool { return !j.outside(g) }) {
		return "", false // the mesh remembers members that were reset, and are about to join again
	}
	peers := j.peersIn(m, t)
	if len(peers) > 0 && !slices.ContainsFunc(peers, func(p facts.MeshPeer) bool { return p.State == "up" }) {
		return "no gateway there answers", true
	}
	return "", false
}

// peersIn returns the gateways of a site as one in the mesh knows them. Gateways and sites need not
// have the names there that they have in the inventory: what they call themselves
// counts, and who announces the addresses of the site's hosts.
func (j *judge) peersIn(m *facts.Mesh, t *inventory.Site) []facts.MeshPeer {
	gateways := slices.Clone(t.Gateways)
	for _, g := range t.Gateways {
		if r := j.reports[g]; r != nil && r.Facts != nil && r.Facts.Mesh != nil {
			gateways = append(gateways, r.Facts.Mesh.Gateway)
		}
	}
	var sites []string
	for i := range j.inv.Hosts {
		if h := &j.inv.Hosts[i]; h.Site == t.Name {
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
func (j *judge) relays() {
	noted := make(map[[2]string]bool)
	for i := range j.inv.Sites {
		for _, name := range j.inv.Sites[i].Gateways {
			r := j.reports[name]
			if r == nil || r.Facts == nil || r.Facts.Mesh == nil {
				continue
			}
			m := r.Facts.Mesh
			for _, p := range m.Peers {
				if !p.Relayed || p.State != "up" || noted[[2]string{p.Gateway, m.Gateway}] {
					continue
				}
				noted[[2]string{m.Gateway, p.Gateway}] = true
				j.add("mesh-relayed", SeverityNote, []string{name},
					fmt.Sprintf("%s reaches %s of site %s through a relay", name, p.Gateway, p.Site),
					fmt.Sprintf("on %s: meshd ping %s   # and open the UDP port of one of the two, or name an endpoint that can be reached", name, p.Gateway))
			}
		}
	}
}
