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

// founderOf returns the host on which mesh.Find founds a new mesh: the first control plane with mesh: node, or else the
// first such host. The result is empty if no host has mesh: node.
func founderOf(inv *inventory.Inventory) string {
	members := inv.Members()
	if len(members) == 0 {
		return ""
	}
	if at := slices.IndexFunc(members, (*inventory.Host).IsControlPlane); at >= 0 {
		return members[at].Name
	}
	return members[0].Name
}

// checkMeshPort reports a blocked UDP port of meshd between hosts that have yet to join the mesh. One open direction is enough
// for a pair of hosts. The exception is the founder of a new mesh: every host must reach the founder, to join through it.
func (ck *checker) checkMeshPort() {
	meshExists := slices.ContainsFunc(ck.report.Hosts, func(h HostReport) bool { return h.Facts != nil && h.Facts.Mesh != nil })
	founder := ""
	if !meshExists {
		founder = founderOf(ck.inv)
	}
	for i := range ck.report.Outside {
		p := &ck.report.Outside[i]
		// back is the index of the reverse direction, or -1 if that direction was not tried.
		back := slices.IndexFunc(ck.report.Outside, func(o Pair) bool { return o.From == p.To && o.To == p.From })
		switch {
		case !allLost(p): // datagrams arrive, or the direction was not measured
		case p.To == founder:
			ck.add(check.MeshPortClosed, SeverityError, []string{p.To},
				fmt.Sprintf("%s does not reach its issuer %s on UDP port %d", p.From, p.To, firewall.MeshPort),
				ck.openMeshPort(p.To, p.To))
		case p.From != founder && back > i && allLost(&ck.report.Outside[back]): // back > i reports each pair once
			ck.add(check.MeshPortClosed, SeverityError, []string{p.From, p.To},
				fmt.Sprintf("%s and %s do not reach each other on UDP port %d, so the mesh will have no path between them", p.From, p.To, firewall.MeshPort),
				ck.openMeshPort(p.To, "one of them"))
		}
	}
}

// openMeshPort returns the fix for a closed UDP port of meshd: the commands for the named host's firewall. If that host has no
// input filter, the fix is general advice, in which where names the hosts.
func (ck *checker) openMeshPort(name, where string) string {
	var commands []string
	if f := ck.reports[name].Facts; f != nil {
		for _, c := range f.InputFilters {
			commands = append(commands, firewall.AcceptIn(f, c, []firewall.Rule{firewall.MeshRule()}))
		}
	}
	if commands == nil {
		return fmt.Sprintf("allow inbound UDP port %d on %s, also in its provider's firewall   # kubeinit check --firewall nft has the rule for the host", firewall.MeshPort, where)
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
