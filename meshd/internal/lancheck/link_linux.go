package lancheck

import (
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// linkKind returns the kind of an interface, as ip -d link names it, or "".
func linkKind(index int) string {
	link, err := netlink.LinkByIndex(index)
	if err != nil {
		return ""
	}
	return link.Type()
}

// isPort reports whether an interface is a port of a bridge or a bond.
func isPort(index int) bool {
	link, err := netlink.LinkByIndex(index)
	return err == nil && link.Attrs().MasterIndex != 0
}

// sourceRules returns the routing rules that give a network or an interface a default route outside of the mesh.
func sourceRules(mesh string) (found []sourceRule) {
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		rules, _ := netlink.RuleList(family) // a kernel without policy routing has no rules
		for _, r := range rules {
			rule := sourceRule{priority: r.Priority, device: r.IifName}
			if r.Src != nil {
				rule.from, _ = netip.ParsePrefix(r.Src.String())
			}
			selects := rule.from.IsValid() || rule.device != "" && rule.device != "lo"
			if selects && r.Table != unix.RT_TABLE_MAIN && r.Table != unix.RT_TABLE_UNSPEC && hasDefaultRoute(family, r.Table, mesh) {
				found = append(found, rule)
			}
		}
	}
	return found
}

func hasDefaultRoute(family, table int, mesh string) bool {
	routes, _ := netlink.RouteListFiltered(family, &netlink.Route{Table: table}, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_DST)
	return slices.ContainsFunc(routes, func(r netlink.Route) bool {
		link, err := netlink.LinkByIndex(r.LinkIndex) // a multipath route has no index
		return r.Type == unix.RTN_UNICAST && (err != nil || link.Attrs().Name != mesh)
	})
}
