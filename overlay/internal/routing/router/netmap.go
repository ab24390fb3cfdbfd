package router

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// mapped returns the parts of Config.Map that are in effect, because their mesh side is announced.
func (h *kernel) mapped(want State) meshtypes.PrefixMap { return h.cfg.Map.Within(want.Announced...) }

// withMapped returns the facts as the mesh sees them: interfaces also have the mapped form of their addresses, and
// lead to the mapped prefixes. Code that looks up an announced prefix in the result then works for mapped LANs too.
func withMapped(facts hostnet.Facts, table meshtypes.PrefixMap) hostnet.Facts {
	if len(table) == 0 {
		return facts
	}
	inMesh := facts
	inMesh.Interfaces = slices.Clone(facts.Interfaces)
	inMesh.LAN = slices.Clone(facts.LAN)
	for _, e := range table {
		for _, i := range facts.InterfaceFor(e.LAN) {
			inMesh.LAN = append(inMesh.LAN, hostnet.HostRoute{Prefix: e.Mesh, Interface: i.Name})
		}
		for n, i := range facts.Interfaces {
			for _, a := range i.Addresses {
				if !i.Ours && e.LAN.Contains(a.Prefix.Addr()) {
					a.Prefix = netip.PrefixFrom(table.ToMesh(a.Prefix.Addr()), max(a.Prefix.Bits(), e.Mesh.Bits()))
					inMesh.Interfaces[n].Addresses = append(slices.Clip(inMesh.Interfaces[n].Addresses), a)
				}
			}
		}
	}
	return inMesh
}

// mapWarnings finds entries that are not announced, and ACL rules that name a mapped LAN and so never match.
func mapWarnings(table meshtypes.PrefixMap, want State) (found []finding.Finding) {
	for _, e := range table {
		if !slices.ContainsFunc(want.Announced, e.Mesh.Overlaps) {
			found = append(found, finding.Finding{
				Cause: fmt.Sprintf("%v is not mapped, because this gateway does not announce %v", e.LAN, e.Mesh),
				Fix: fmt.Sprintf("grant it with meshd grants add GATEWAY %v on an issuer, and name it in announce in place of %v",
					e.Mesh, e.LAN),
			})
		}
		// The ACL sees the mesh addresses. A rule for the real addresses matches only if its prefix covers the mesh side too.
		for _, r := range want.Filter.Rules {
			to := r.To.Prefix
			namesLAN := to.IsValid() && !r.To.Named() && to.Overlaps(e.LAN)
			if namesLAN && !cidr.Covers(to, e.Mesh) {
				found = append(found, finding.Finding{
					Cause: fmt.Sprintf("%s of the ACL names %v, and does not match this site's hosts in %v: they are mapped",
						r.Place(), to, e.LAN),
					Fix: fmt.Sprintf("if it is meant for them, name their addresses in %v", e.Mesh),
				})
				break
			}
		}
	}
	return found
}
