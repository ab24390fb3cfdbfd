package plan

import (
	"fmt"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
)

// foreign lists the routes that unmanaged routers need. If neither meshd nor OpenVPN connects a site, only the
// administrator of the routers can add these routes. Without them the installation completes, and then the smoke
// test fails.
func (d *decider) foreign() {
	if d.inv.Cluster.CNI.Mode != inventory.CNIRoutes || len(d.out.PodBlocks) < 2 {
		return
	}
	for _, s := range d.inv.Sites {
		block, pods := d.out.PodBlocks[s.Name]
		if s.Mesh != inventory.MeshNone || !pods {
			continue
		}
		var routes []string
		isNew := d.earlier == nil
		for _, h := range d.inv.Nodes() {
			if r := d.out.NodeRanges[h.Name]; h.Site == s.Name && r.IsValid() {
				routes = append(routes, fmt.Sprintf("ip route add %s via %s", r, h.NodeIP))
				isNew = isNew || !d.earlier.NodeRanges[h.Name].IsValid()
			}
		}
		if !isNew {
			continue // the site has passed the smoke test
		}
		var others []string
		for _, t := range d.inv.Sites {
			if b, ok := d.out.PodBlocks[t.Name]; ok && t.Name != s.Name {
				others = append(others, fmt.Sprintf("%s the same next hop as %s", b, lan(t)))
			}
		}
		d.warn(fmt.Sprintf("site %s has mesh: none, so your own routers must route the pod ranges; kubeinit cannot configure them", s.Name),
			fmt.Sprintf("on the router of site %s: %s; and give %s; on the routers of the other sites give %s the same next hop as %s; or connect the sites with meshd",
				s.Name, strings.Join(routes, " && "), strings.Join(others, ", "), block, lan(s)))
	}
}

// lan names a site's network in messages.
func lan(s inventory.Site) string {
	if len(s.Prefixes) == 0 {
		return "site " + s.Name
	}
	return s.Prefixes[0].String()
}
