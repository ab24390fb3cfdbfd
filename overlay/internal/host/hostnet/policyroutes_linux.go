package hostnet

import (
	"errors"
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// maxPolicyRoutes bounds Facts.PolicyRoutes for one table and family. Default routes do not count.
const maxPolicyRoutes = 1024

// readPolicyRouting sets f.PolicyRoutes to the routes of each table that a foreign rule looks up.
// A host without policy routing pays only for one listing of its rules.
func (h *Host) readPolicyRouting(f *Facts, names map[int]string) error {
	for _, family := range families {
		rules, err := h.rules(family)
		if errors.Is(err, errors.ErrUnsupported) {
			continue
		}
		if err != nil {
			return err
		}
		// skip has the tables that need no listing: our own tables, and those that an earlier rule has named.
		skip := []int{unix.RT_TABLE_UNSPEC, bypassTable(h.cfg.Link), exitTable(h.cfg.Link)}
		for _, rule := range rules {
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

// sourceDefaults returns Facts.SourceDefaults: the default routes that policy routing selects for a single source address of
// this host, as is usual where each uplink has its own table. It asks the kernel for a route lookup from each address,
// because rules can take many forms, and a table may be long.
func (h *Host) sourceDefaults(f Facts) ([]HostRoute, error) {
	var out []HostRoute
	for n, family := range families {
		rules, err := h.rules(family)
		if errors.Is(err, errors.ErrUnsupported) {
			continue
		}
		if err != nil {
			return nil, err
		}
		// Only a rule of the form "from ADDRESS lookup TABLE" can give an address its own default route.
		rules = slices.DeleteFunc(rules, func(r netlink.Rule) bool { return r.Src == nil || !isForeign(r) })
		if len(rules) == 0 {
			continue
		}
		for _, a := range f.usable() {
			from := a.Prefix.Addr()
			if familyOf(from) != family || !slices.ContainsFunc(rules, func(r netlink.Rule) bool { return contains(r.Src, from) }) {
				continue
			}
			routes, err := h.nl.RouteGetWithOptions(Outside[n].AsSlice(), &netlink.RouteGetOptions{SrcAddr: from.AsSlice()})
			if err != nil || len(routes) == 0 {
				continue // there is no route from this address
			}
			route := routes[0]
			if !slices.ContainsFunc(rules, func(r netlink.Rule) bool { return r.Table == route.Table }) {
				continue // the address uses the same default route as all others
			}
			i := slices.IndexFunc(f.Interfaces, func(i Interface) bool { return i.Index == route.LinkIndex })
			if i < 0 || f.Interfaces[i].Ours {
				continue
			}
			out = append(out, HostRoute{Prefix: prefixOf(nil, family), Interface: f.Interfaces[i].Name, NextHop: addrOf(route.Gw), Source: from})
		}
	}
	return out, nil
}

// policyDefaults returns Facts.PolicyDefaults. It asks the kernel for the route to an address of the internet, and
// reports that route if it comes from a foreign table other than main and local.
func (h *Host) policyDefaults(f Facts) (out []HostRoute) {
	for n, family := range families {
		routes, err := h.nl.RouteGet(Outside[n].AsSlice())
		if err != nil || len(routes) == 0 { // the host has no route
			continue
		}
		r := routes[0]
		if slices.Contains([]int{unix.RT_TABLE_MAIN, unix.RT_TABLE_LOCAL, bypassTable(h.cfg.Link), exitTable(h.cfg.Link)}, r.Table) {
			continue
		}
		if i := slices.IndexFunc(f.Interfaces, func(i Interface) bool { return i.Index == r.LinkIndex }); i >= 0 {
			out = append(out, HostRoute{Prefix: prefixOf(nil, family), Interface: f.Interfaces[i].Name, NextHop: addrOf(r.Gw)})
		}
	}
	return out
}
