package hostnet

import (
	"errors"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// applyRoutes installs the routes into the overlay, except for routes that collide with a route of the host.
func (h *Host) applyRoutes(l netlink.Link, wanted []Route) error {
	have, err := h.ourRoutes(l)
	if err != nil {
		return err
	}
	facts, err := h.facts()
	if err != nil {
		return err
	}
	var errs []error
	var want []netlink.Route
	planned := make(map[routeKey]bool, len(wanted))
	for _, r := range wanted {
		if with, ok := facts.collides(r); ok {
			errs = append(errs, &CollisionError{Prefix: r.Prefix, With: with})
			continue
		}
		metric := facts.metricOf(r)
		want = append(want, kernelRoute(l, r, metric))
		planned[routeKey{r.Prefix, metric}] = true
	}
	if h.cfg.Beside == nil { // the routes of an attached interface are among the Facts of the other Host
		h.routes.planned.Store(&planned)
	}
	_, err = h.syncRoutes(have, want, addFirst) // a prefix whose metric changes is never without a route
	return errors.Join(append(errs, err)...)
}

// kernelRoute converts a route through the overlay interface l for netlink.
func kernelRoute(l netlink.Link, r Route, metric int) netlink.Route {
	k := netlink.Route{
		LinkIndex: l.Attrs().Index,
		Dst:       ipNet(r.Prefix),
		Protocol:  RouteProtocol,
		Priority:  metric,
		Table:     unix.RT_TABLE_MAIN,
		Type:      unix.RTN_UNICAST,
		MTU:       r.MTU,
	}
	if r.Export { // a dummy next hop marks the route for the filters of routing daemons
		k.Gw, k.Flags = exportHop(r.Prefix).AsSlice(), int(netlink.FLAG_ONLINK)
	} else if r.Prefix.Addr().Is4() {
		k.Scope = netlink.SCOPE_LINK // as for every route without a next hop
	}
	if r.Source.IsValid() {
		k.Src = r.Source.AsSlice()
	}
	return k
}

func (h *Host) removeRoutes(l netlink.Link) error {
	routes, err := h.ourRoutes(l)
	if err != nil {
		return err
	}
	return h.deleteRoutes(routes...)
}

// ourRoutes returns the routes with our protocol on the given interface.
func (h *Host) ourRoutes(l netlink.Link) ([]netlink.Route, error) {
	var found []netlink.Route
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, err := h.routes.marked(family)
		if err != nil {
			return nil, err
		}
		found = append(found, routes...)
	}
	return slices.DeleteFunc(found, func(r netlink.Route) bool { return r.LinkIndex != l.Attrs().Index }), nil
}
