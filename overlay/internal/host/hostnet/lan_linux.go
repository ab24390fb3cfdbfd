package hostnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// ownsLAN reports whether a route is one of our routes through a host of a LAN. Such a route has our protocol and
// metric, and its prefix is in our journal. Another gateway on this host uses the same protocol, but its own journal.
func (h *Host) ownsLAN(r HostRoute) bool {
	return r.Protocol == RouteProtocol && r.Metric == RouteMetric && r.Interface != h.cfg.Link &&
		slices.ContainsFunc(h.journal.lan, func(o lanRoute) bool { return o.prefix == r.Prefix })
}

// applyLAN installs the routes of d.LAN, which lead through hosts of a LAN, and repairs those that other programs have changed.
// The journal has to list every such route that the kernel may have, even after a crash, so the steps have this order:
//  1. Choose the routes that can be installed. Each other route yields an error.
//  2. Remove the unwanted prefixes from the kernel, and then from the journal.
//  3. Journal the wanted routes, and then install them.
//  4. Remove the journal entries of the routes that step 3 has replaced.
func (h *Host) applyLAN(d Desired) error {
	if len(d.LAN)+len(h.journal.lan) == 0 {
		return nil
	}
	facts, err := h.facts()
	if err != nil {
		return err
	}
	var errs []error
	var want []lanRoute
	links := make(map[string]int) // the indexes of the outgoing interfaces, by name
	for _, r := range d.LAN {
		if slices.ContainsFunc(d.Routes, func(o Route) bool { return o.Prefix == r.Prefix }) {
			errs = append(errs, fmt.Errorf("route %v via %v: the prefix is reached through the mesh", r.Prefix, r.Via))
			continue
		}
		i, err := facts.CheckLAN(r)
		if err != nil {
			if !h.canAdopt(err, r, facts) {
				errs = append(errs, err)
				continue
			}
			i, _ = facts.OnLink(r.Via) // canAdopt has checked that this succeeds
		}
		want = append(want, lanRoute{r.Prefix, r.Via, i.Name})
		links[i.Name] = i.Index
	}
	if err := h.dropLAN(want); err != nil {
		errs = append(errs, err)
	}
	next := h.journal.clone()
	for _, r := range want {
		if !slices.Contains(next.lan, r) {
			next.lan = append(next.lan, r)
		}
	}
	if err := h.commitJournal(next); err != nil {
		return errors.Join(append(errs, err)...)
	}
	have, err := h.lanRoutes()
	if err != nil {
		return errors.Join(append(errs, err)...)
	}
	for _, r := range want { // not syncRoutes: have includes the routes of other gateways on this host
		errs = append(errs, h.ensureRoute(have[r.prefix], kernelLANRoute(r, links[r.link])))
	}
	// A route whose next hop or interface has changed was replaced above, so its old entry leaves the journal.
	isReplaced := func(r lanRoute) bool {
		samePrefix := func(w lanRoute) bool { return w.prefix == r.prefix }
		return !slices.Contains(want, r) && slices.ContainsFunc(want, samePrefix)
	}
	next = h.journal.clone()
	next.lan = slices.DeleteFunc(next.lan, isReplaced)
	return errors.Join(append(errs, h.commitJournal(next))...)
}

// canAdopt reports whether err, an error of Facts.CheckLAN, is only a collision of r with an identical route.
// A run whose journal was deleted leaves such a route behind.
func (h *Host) canAdopt(err error, r LANRoute, facts Facts) bool {
	c, ok := errors.AsType[*CollisionError](err)
	if !ok {
		return false
	}
	fromGateway := c.With.Protocol == RouteProtocol && c.With.Metric == RouteMetric
	if !fromGateway || c.With.Prefix != r.Prefix || c.With.NextHop != r.Via {
		return false
	}
	i, err := facts.OnLink(r.Via)
	return err == nil && i.Name == c.With.Interface
}

// dropLAN removes the journalled routes whose prefixes are not in want, from the kernel and then from the journal.
func (h *Host) dropLAN(want []lanRoute) error {
	var gone, rest []lanRoute
	for _, r := range h.journal.lan {
		if slices.ContainsFunc(want, func(w lanRoute) bool { return w.prefix == r.prefix }) {
			rest = append(rest, r)
		} else {
			gone = append(gone, r)
		}
	}
	if len(gone) == 0 {
		return nil
	}
	left, err := h.removeLAN(gone)
	next := h.journal.clone()
	next.lan = append(rest, left...)
	return errors.Join(err, h.commitJournal(next))
}

// lanRoutes returns the routes with our protocol and metric outside of the overlay interface, by prefix.
func (h *Host) lanRoutes() (map[netip.Prefix][]netlink.Route, error) {
	own := -1 // the index of the overlay interface; -1 matches no route
	if l, err := h.link(h.cfg.Link); err == nil {
		own = l.Attrs().Index
	}
	found := make(map[netip.Prefix][]netlink.Route)
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, err := h.routes.marked(family)
		if err != nil {
			return nil, err
		}
		for _, r := range routes {
			if r.Priority == RouteMetric && r.LinkIndex != own {
				p := prefixOf(r.Dst, family)
				found[p] = append(found[p], r)
			}
		}
	}
	return found, nil
}

func kernelLANRoute(r lanRoute, link int) netlink.Route {
	return netlink.Route{
		LinkIndex: link,
		Dst:       ipNet(r.prefix),
		Gw:        r.via.AsSlice(),
		Protocol:  RouteProtocol,
		Priority:  RouteMetric,
		Table:     unix.RT_TABLE_MAIN,
		Type:      unix.RTN_UNICAST,
	}
}

// removeLAN removes routes in reverse order, and returns those that could not be removed. A route that is missing or
// that another program has changed counts as removed. The interface is not compared, because it may have been renamed.
func (h *Host) removeLAN(routes []lanRoute) (left []lanRoute, err error) {
	if len(routes) == 0 {
		return nil, nil
	}
	have, err := h.gatewayRoutes()
	if err != nil {
		return routes, err
	}
	var errs []error
	for _, r := range slices.Backward(routes) {
		for _, k := range have {
			if prefixOf(k.Dst, k.Family) != r.prefix || !sameRoute(k, kernelLANRoute(r, k.LinkIndex)) {
				continue
			}
			if err := h.deleteRoutes(k); err != nil {
				errs = append(errs, err)
				left = append(left, r)
				break
			}
		}
	}
	slices.Reverse(left)
	return left, errors.Join(errs...)
}

// gatewayRoutes returns the routes of all gateways on this host: those of the main table with RouteProtocol and RouteMetric.
func (h *Host) gatewayRoutes() ([]netlink.Route, error) {
	filter := &netlink.Route{Protocol: RouteProtocol}
	routes, err := retry(func() ([]netlink.Route, error) {
		return h.nl.RouteListFiltered(netlink.FAMILY_ALL, filter, netlink.RT_FILTER_PROTOCOL)
	})
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	return slices.DeleteFunc(routes, func(r netlink.Route) bool { return r.Priority != RouteMetric }), nil
}
