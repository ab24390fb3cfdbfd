package hostnet

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// maxPolicyRoutes bounds Facts.PolicyRoutes for one table and family. Default routes do not count.
const maxPolicyRoutes = 1024

// readPolicyRouting sets Facts.PolicyRoutes and Facts.BeforeExit. A host without policy routing pays for one listing of its rules.
func (h *Host) readPolicyRouting(f *Facts, names map[int]string) error {
	for _, family := range families {
		rules, err := h.rules(family)
		if errors.Is(err, errors.ErrUnsupported) {
			continue
		}
		if err != nil {
			return err
		}
		skip := []int{unix.RT_TABLE_UNSPEC, bypassTable(h.cfg.Link), exitTable(h.cfg.Link)} // each listed table is added
		for _, rule := range rules {
			if s, ok := selectorOf(rule, family); ok && rule.Priority < reversePathPriority {
				f.BeforeExit = append(f.BeforeExit, s)
			}
			if !isForeign(rule) || slices.Contains(skip, rule.Table) {
				continue
			}
			skip = append(skip, rule.Table)
			routes, err := retry(func() ([]HostRoute, error) { return listForeignTable(family, rule.Table, names) })
			if err != nil {
				return fmt.Errorf("list the routes of table %d: %w", rule.Table, err)
			}
			f.PolicyRoutes = append(f.PolicyRoutes, routes...)
		}
	}
	return nil
}

// selectorOf describes the packets that a rule selects. It returns false for a rule that selects all packets or only
// those of this host, for an inverted rule, and for a rule that cannot lead to a default route.
func selectorOf(r netlink.Rule, family int) (s Selector, ok bool) {
	if r.Src != nil {
		s.From = prefixOf(r.Src, family)
	}
	if r.Dst != nil {
		s.To = prefixOf(r.Dst, family)
	}
	if r.Mark != 0 {
		s.Mark = r.Mark
		s.Mask = *cmp.Or(r.Mask, new(^uint32(0)))
	}
	s.Link = r.IifName
	selectsAll := s == Selector{}
	selectsOnlyThisHost := r.IifName == "lo"
	mayUseDefaultRoute := r.SuppressPrefixlen < 0 && r.Table != unix.RT_TABLE_LOCAL
	return s, !selectsAll && !r.Invert && !selectsOnlyThisHost && mayUseDefaultRoute
}

// listForeignTable returns the unicast routes of a table. Beyond maxPolicyRoutes, it adds only default routes.
func listForeignTable(family, table int, names map[int]string) (routes []HostRoute, _ error) {
	handle, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, err
	}
	defer handle.Close()
	_ = handle.SetStrictCheck(true) // see listTable
	err = handle.RouteListFilteredIter(family, &netlink.Route{Table: table}, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
		if r.Type != unix.RTN_UNICAST {
			return true
		}
		if len(routes) < maxPolicyRoutes || prefixOf(r.Dst, family).Bits() < minSpecificBits {
			routes = append(routes, hostRoutes(r, family, names)...)
		}
		return true
	})
	if errors.Is(err, unix.ENOENT) { // the table has no route yet
		return nil, nil
	}
	return routes, err
}
