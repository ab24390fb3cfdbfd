package steps

import (
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// A run can skip hosts (Input.Skipped), for example because they are down. The steps are still made from the whole
// inventory, so that the other hosts keep their routes and API proxy upstreams to a skipped host. withoutSkipped then
// removes the steps of the skipped hosts. A host counts as connected if Input.Hosts has a connection to it.

// apiPlane returns the name of the control plane that runs the steps which only use the API: the first control plane
// that is connected.
func (b *Builder) apiPlane() string {
	planes := b.controlPlanes()
	for _, h := range planes {
		if b.in.Hosts[h.Name] != nil {
			return h.Name
		}
	}
	return planes[0].Name
}

// withoutSkipped removes the steps of skipped hosts. A skipped host that is connected keeps the steps that the other hosts
// depend on: storing the decisions, updating the Node objects of other hosts, and setting the pod routes of a gateway.
func (b *Builder) withoutSkipped(list phase.List) phase.List {
	if len(b.in.Skipped) == 0 {
		return list
	}
	list = b.copyAPISteps(list)
	inv := b.in.Inventory
	siteHasUnskippedNode := map[string]bool{}
	for _, h := range inv.Nodes() {
		if !b.in.Skipped[h.Name] {
			siteHasUnskippedNode[h.Site] = true
		}
	}
	return list.Without(func(s phase.Step) (drop bool) {
		connected := b.in.Hosts[s.Host] != nil
		if !connected {
			return true
		}
		// The step for a Node object runs on a control plane. It is dropped if that node is skipped, whichever host runs it.
		if node, ok := b.nodeUpdatedBy(s); ok {
			return b.in.Skipped[node]
		}
		h := inv.Host(s.Host)
		setsNeededRoutes := s.Phase == phase.PodNet && !h.IsNode() && siteHasUnskippedNode[h.Site]
		if storesDecisions(s) || setsNeededRoutes {
			return false
		}
		return b.in.Skipped[s.Host]
	})
}

// copyAPISteps handles a first control plane that is not connected. Its steps for the Node objects and for the ConfigMap of
// the decisions only use the API, so another control plane gets copies of these steps.
func (b *Builder) copyAPISteps(list phase.List) phase.List {
	first := b.controlPlanes()[0].Name
	substitute := b.apiPlane()
	if substitute == first {
		return list
	}
	for _, s := range list {
		if s.Host != first || s.Phase != phase.Policy {
			continue
		}
		_, updatesNode := b.nodeUpdatedBy(s)
		if updatesNode || storesDecisions(s) {
			list.Add(s.Phase, substitute, stepName(s), s.Action, s.Needs...)
		}
	}
	return list
}

// nodeUpdatedBy returns the name of the node whose Node object a step updates. ok is false for other steps.
func (b *Builder) nodeUpdatedBy(s phase.Step) (node string, ok bool) {
	node, ok = strings.CutPrefix(stepName(s), "node-")
	return node, ok && s.Phase == phase.Policy && b.in.Inventory.Host(node) != nil
}

// storesDecisions reports whether a step writes the decisions, which include the pod ranges, to a file or to the ConfigMap.
func storesDecisions(s phase.Step) bool {
	writesFile := s.Phase == phase.Decide && stepName(s) == "decisions.json"
	writesConfigMap := s.Phase == phase.Policy && stepName(s) == "configmap"
	return writesFile || writesConfigMap
}

// inventoryToVerify returns the inventory without the skipped nodes. It keeps the control plane that runs the checks of the
// whole cluster, even if that host is skipped.
func (b *Builder) inventoryToVerify() *inventory.Inventory {
	inv := *b.in.Inventory
	apiPlane := b.apiPlane()
	inv.Hosts = slices.DeleteFunc(slices.Clone(inv.Hosts), func(h inventory.Host) bool {
		return b.in.Skipped[h.Name] && h.IsNode() && h.Name != apiPlane
	})
	return &inv
}
