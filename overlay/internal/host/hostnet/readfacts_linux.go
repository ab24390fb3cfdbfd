package hostnet

import (
	"fmt"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// ReadFacts returns the Interfaces, Routes and PolicyRoutes of a host on which another process has the overlay interface
// link. Routes has the default routes, and the routes that a Host always reads. ReadFacts changes nothing.
func ReadFacts(link string) (Facts, error) {
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return Facts{}, fmt.Errorf("host network: %w", err)
	}
	defer nl.Close()
	h := &Host{cfg: Config{Link: link}, nl: nl}
	var f Facts
	names, err := h.readInterfaces(&f)
	if err != nil {
		return Facts{}, err
	}
	var routes []HostRoute
	for _, family := range families {
		more, err := retry(func() (found []HostRoute, err error) {
			main := &netlink.Route{Table: unix.RT_TABLE_MAIN}
			err = nl.RouteListFilteredIter(family, main, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
				isDefault := prefixOf(r.Dst, family).Bits() < minSpecificBits
				if isDefault || slices.Contains(interiorProtocols, int(r.Protocol)) {
					found = append(found, hostRoutes(r, family, names)...)
				}
				return true
			})
			return found, err
		})
		if err != nil {
			return Facts{}, fmt.Errorf("list routes: %w", err)
		}
		routes = append(routes, more...)
	}
	f.Routes = NewRouteTable(routes...)
	err = h.readPolicyRouting(&f, names)
	return f, err
}
