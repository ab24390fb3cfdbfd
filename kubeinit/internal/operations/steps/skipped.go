package steps

import (
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Steps are made from the whole inventory, so that routes and upstreams to a skipped host
// stay. This file then takes out the steps of Input.Skipped.

// apiPlane is the first control plane that is connected.
func (b *Builder) apiPlane() string {
	planes := b.controlPlanes()
	return planes[max(0, slices.IndexFunc(planes, func(h *inventory.Host) bool { return b.in.Hosts[h.Name] != nil }))].Name
}

// withoutSkipped keeps of the steps of skipped hosts only those that the other hosts cannot do
// without: the record of their pod ranges, their Node objects, and their gateways' routes.
func (b *Builder) withoutSkipped(list phase.List) phase.List {
	if len(b.in.Skipped) == 0 {
		return list
	}
	inv, first, api := b.in.Inventory, b.controlPlanes()[0].Name, b.apiPlane()
	name := func(s phase.Step) string { return s.ID[strings.LastIndexByte(s.ID, '/')+1:] }
	node := func(s phase.Step) (string, bool) {
		node, ok := strings.CutPrefix(name(s), "node-")
		return node, ok && s.Phase == phase.Policy && inv.Host(node) != nil
	}
	record := func(s phase.Step) bool {
		return s.Phase == phase.Decide && name(s) == "decisions.json" || s.Phase == phase.Policy && name(s) == "configmap"
	}
	for _, s := range list { // these only talk to the API, so any control plane can run them
		if _, isNode := node(s); first != api && s.Host == first && s.Phase == phase.Policy && (isNode || record(s)) {
			list.Add(s.Phase, api, name(s), s.Action, s.Needs...)
		}
	}
	sites := map[string]bool{}
	for _, h := range inv.Nodes() {
		sites[h.Site] = sites[h.Site] || !b.in.Skipped[h.Name]
	}
	return list.Without(func(s phase.Step) bool {
		node, isNode := node(s)
		switch h := inv.Host(s.Host); {
		case b.in.Hosts[s.Host] == nil:
			return true
		case isNode:
			return b.in.Skipped[node]
		case record(s), s.Phase == phase.PodNet && !h.IsNode() && sites[h.Site]:
			return false
		}
		return b.in.Skipped[s.Host]
	})
}

// verified is the inventory without the skipped nodes, except the control plane that runs the
// checks of the whole cluster.
func (b *Builder) verified() *inventory.Inventory {
	inv, api := *b.in.Inventory, b.apiPlane()
	inv.Hosts = slices.DeleteFunc(slices.Clone(inv.Hosts), func(h inventory.Host) bool {
		return b.in.Skipped[h.Name] && h.IsNode() && h.Name != api
	})
	return &inv
}
