package podnet

import (
	"maps"
	"slices"

	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/plan"
)

// NetworkOf returns the pod network for an inventory and the decisions of its plan.
func NetworkOf(inv *inventory.Inventory, d plan.Decisions) Network {
	n := Network{Cluster: d.Cluster, Supernet: d.PodSupernet, Services: d.ServiceSubnet, MTU: d.MTU, Lent: map[string]bool{}, Tenants: inv.Cluster.Testbed}
	for _, s := range inv.Sites {
		site := Site{Name: s.Name, LANs: s.Prefixes, Block: d.PodBlocks[s.Name], NextHop: s.NextHop}
		// Pods keep their addresses only towards LANs that have a route back, and towards sites whose hosts are mesh members.
		site.Masquerade = s.Mesh != inventory.MeshNode && !slices.Contains(d.RoutedSites, s.Name)
		switch {
		case s.Mesh == inventory.MeshNode:
			site.NodesAreMembers = true
		case s.Mesh == inventory.MeshOpenVPN:
			site.Gateway = s.Router.Address
		case len(s.Gateways) > 0:
			for _, name := range s.Gateways {
				site.Gateways = append(site.Gateways, inv.Host(name).NodeIP)
			}
			site.Gateway = site.Gateways[0]
		}
		n.Sites = append(n.Sites, site)
	}
	for _, h := range inv.Nodes() {
		n.Nodes = append(n.Nodes, Node{Name: h.Name, Site: h.Site, Address: h.NodeIP, Range: d.NodeRanges[h.Name]})
	}
	for _, name := range slices.Sorted(maps.Keys(d.Lent)) {
		n.Lent[name] = true
		// Two kinds of lent nodes are not added here. A node that is its own gateway (InMesh) needs no routes, because the
		// other nodes already route its range into the mesh. A node that inv lists was added above; that happens when inv is
		// the lent node's own inventory.
		if l := d.Lent[name]; !l.InMesh() && inv.Host(name) == nil {
			n.Nodes = append(n.Nodes, Node{Name: name, Site: l.Site, Address: l.Address, Range: l.Pods})
		}
	}
	// A node that was removed from the inventory keeps its routes. Its range shows to which site it belongs.
	for _, name := range slices.Sorted(maps.Keys(d.NodeAddresses)) {
		removed := inv.Host(name) == nil
		at := slices.IndexFunc(n.Sites, func(s Site) bool { return s.Block.IsValid() && s.Block.Overlaps(d.NodeRanges[name]) })
		if removed && at >= 0 && !n.Sites[at].NodesAreMembers {
			n.Nodes = append(n.Nodes, Node{Name: name, Site: n.Sites[at].Name, Address: d.NodeAddresses[name], Range: d.NodeRanges[name]})
		}
	}
	return n
}
