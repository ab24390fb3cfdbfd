package preflight

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
)

// isOutside reports whether the named host has mesh: node, and has yet to join the mesh.
func (ck *checker) isOutside(name string) bool {
	h, r := ck.inv.Host(name), ck.reports[name]
	return h != nil && r != nil && isOutside(ck.inv, h, r.Facts)
}

// isRevoked reports whether the named host has mesh: node, and its meshd says that the host was revoked or replaced.
// Apply revokes a lost host once the inventory lacks that host. The host may then return, and the inventory may list it again.
func (ck *checker) isRevoked(name string) bool {
	r := ck.reports[name]
	if r == nil || r.Facts == nil || r.Facts.Mesh == nil {
		return false
	}
	site := ck.inv.Site(ck.siteOf(name))
	return site != nil && site.Mesh == inventory.MeshNode && r.Facts.Mesh.Excluded != ""
}

// checkMeshPort reports a blocked UDP port of meshd between hosts that have yet to join the mesh. One open direction is enough
// for a pair of hosts.
func (ck *checker) checkMeshPort() {
	for i := range ck.report.Outside {
		p := &ck.report.Outside[i]
		// back is the index of the reverse direction, or -1 if that direction was not tried.
		back := slices.IndexFunc(ck.report.Outside, func(o Pair) bool { return o.From == p.To && o.To == p.From })
		if allLost(p) && back > i && allLost(&ck.report.Outside[back]) { // back > i reports each pair once
			text := fmt.Sprintf("%s and %s do not reach each other on UDP port %d, so the mesh will have no path between them",
				p.From, p.To, firewall.MeshPort)
			ck.add(check.MeshPortClosed, SeverityError, []string{p.From, p.To}, text, ck.openMeshPort(p.To))
		}
	}
}

// openMeshPort returns the fix for a closed UDP port of meshd: the commands for the named host's firewall. If that host has no
// input filter, the fix is general advice.
func (ck *checker) openMeshPort(name string) string {
	var commands []string
	if f := ck.reports[name].Facts; f != nil {
		for _, c := range f.InputFilters {
			commands = append(commands, firewall.AcceptIn(f, c, []firewall.Rule{firewall.MeshRule()}))
		}
	}
	if commands == nil {
		return fmt.Sprintf("allow inbound UDP port %d on one of them, also in its provider's firewall"+
			"   # kubeinit check --firewall nft has the rule for the host", firewall.MeshPort)
	}
	return fmt.Sprintf("on %s: %s   # allow it in the provider's firewall too", name, strings.Join(slices.Compact(commands), " && "))
}

// checkSameMesh reports the hosts that are in the wrong mesh. All hosts must be in one mesh, and the first host that runs
// meshd defines which. The search for that host prefers the gateways of sites to the members, as a join does.
func (ck *checker) checkSameMesh() {
	var first *HostReport
	for _, wantMembers := range []bool{false, true} { // first the sites with gateways, and then the sites with mesh: node
		for i := range ck.inv.Sites {
			s := &ck.inv.Sites[i]
			if isMemberSite := s.Mesh == inventory.MeshNode; isMemberSite != wantMembers {
				continue
			}
			for _, name := range s.Gateways {
				r := ck.reports[name]
				if r == nil || r.Facts == nil || r.Facts.Mesh == nil || r.Facts.Mesh.ID == "" {
					continue
				}
				if first == nil {
					first = r
				}
				if m, want := r.Facts.Mesh, first.Facts.Mesh; m.ID != want.ID {
					ck.add(check.MeshForeign, SeverityError, []string{name},
						fmt.Sprintf("%s is a member of another mesh: %s (%.10s), and %s is in %s (%.10s)",
							name, m.Name, m.ID, first.Name, want.Name, want.ID),
						fmt.Sprintf("on %s: systemctl disable --now meshd; meshd cleanup; "+
							"mv /var/lib/meshd /var/lib/meshd.old   # if that mesh is no longer needed; then it can join", name))
				}
			}
		}
	}
}

// addOutsideNote adds a note that the paths to hosts outside the mesh are not measured.
func (ck *checker) addOutsideNote(hosts []string) {
	if len(hosts) == 0 {
		return
	}
	verb := textfmt.Plural(len(hosts), "is", "are")
	ck.add(check.MeshOutside, SeverityNote, hosts,
		fmt.Sprintf("%s %s not in the mesh yet, so those paths are not measured", list(hosts), verb),
		fmt.Sprintf("kubeinit apply   # adds them to the mesh first; they need UDP port %d from each other", firewall.MeshPort))
}

// isMemberWithoutStatus reports whether a host is its own gateway and has given no status of meshd, because the host has yet
// to join or could not be asked. Only that host announces its address, so the announcement cannot be checked.
// announced has an entry for each gateway that has given its status.
func isMemberWithoutStatus(s *inventory.Site, name string, announced map[string][]netip.Prefix) bool {
	_, answered := announced[name]
	return s.Mesh == inventory.MeshNode && !answered
}
