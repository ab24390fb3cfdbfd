package preflight

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight/firewall"
)

// outside reports whether a host is yet to become a member of the mesh itself.
func (ck *checker) outside(name string) bool {
	h, r := ck.inv.Host(name), ck.reports[name]
	return h != nil && r != nil && isOutside(ck.inv, h, r.Facts)
}

// closedToMeshd finds hosts that are yet to join the mesh and will not reach each other, or
// not the one that is to make their tickets.
func (ck *checker) closedToMeshd() {
	founds := !slices.ContainsFunc(ck.report.Hosts, func(h HostReport) bool { return h.Facts != nil && h.Facts.Mesh != nil }) // as steps.FindMesh has it
	first := ""
	if members := ck.inv.Members(); founds && len(members) > 0 {
		first = members[0].Name
	}
	for i := range ck.report.Outside {
		p := &ck.report.Outside[i]
		back := slices.IndexFunc(ck.report.Outside, func(o Pair) bool { return o.From == p.To && o.To == p.From })
		switch {
		case !dead(p):
		case p.To == first:
			ck.add("mesh-port-closed", SeverityError, []string{p.To},
				fmt.Sprintf("%s does not reach its issuer %s on UDP port %d", p.From, p.To, firewall.MeshPort),
				ck.openMeshPort(p.To, p.To))
		case p.From != first && back > i && dead(&ck.report.Outside[back]):
			ck.add("mesh-port-closed", SeverityError, []string{p.From, p.To},
				fmt.Sprintf("%s and %s do not reach each other on UDP port %d, so the mesh will have no path between them", p.From, p.To, firewall.MeshPort),
				ck.openMeshPort(p.To, "one of them"))
		}
	}
}

// openMeshPort is the fix for a closed UDP port of meshd: the commands for a host's own firewall, if it has one.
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

// foreignMesh finds hosts that are in a different mesh than the first host that runs meshd. Gateways come before
// member nodes, in the same order as for a join.
func (ck *checker) foreignMesh() {
	var first *HostReport
	for _, kind := range []bool{false, true} {
		for i := range ck.inv.Sites {
			s := &ck.inv.Sites[i]
			for _, name := range s.Gateways {
				r := ck.reports[name]
				if (s.Mesh == inventory.MeshNode) != kind || r == nil || r.Facts == nil || r.Facts.Mesh == nil || r.Facts.Mesh.ID == "" {
					continue
				}
				if first == nil {
					first = r
				}
				if m, right := r.Facts.Mesh, first.Facts.Mesh; m.ID != right.ID {
					ck.add("mesh-foreign", SeverityError, []string{name},
						fmt.Sprintf("%s is a member of another mesh: %s (%.10s), and %s is in %s (%.10s)", name, m.Name, m.ID, first.Name, right.Name, right.ID),
						fmt.Sprintf("on %s: systemctl disable --now meshd; mv /var/lib/meshd /var/lib/meshd.old   # if that mesh is no longer needed; then it can join", name))
				}
			}
		}
	}
}

// yetToJoin notes that the paths to hosts outside the mesh are not measured.
func (ck *checker) yetToJoin(hosts []string) {
	if len(hosts) == 0 {
		return
	}
	verb := textfmt.Plural(len(hosts), "is", "are")
	ck.add("mesh-outside", SeverityNote, hosts,
		fmt.Sprintf("%s %s not in the mesh yet, so those paths are not measured", list(hosts), verb),
		fmt.Sprintf("kubeinit apply   # adds them to the mesh first; they need UDP port %d from each other", firewall.MeshPort))
}

// silentMember reports whether a host is its own gateway, and has yet to join or could not be asked. The other hosts of its
// site never announce its address.
func silentMember(s *inventory.Site, name string, announced map[string][]netip.Prefix) bool {
	_, answered := announced[name]
	return s.Mesh == inventory.MeshNode && !answered
}
