package hostnet

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// ownsLAN reports whether a route is one of ours through a host of a LAN: it
// carries our mark, and the journal has a route for its prefix. Another gateway
// on this host has the same mark and a journal of its own.
func (h *Host) ownsLAN(r HostRoute) bool {
	return r.Protocol == RouteProtocol && r.Metric == RouteMetric && r.Interface != h.cfg.Link &&
		slices.ContainsFunc(h.journal.lan, func(o lanRoute) bool { return o.prefix == r.Prefix })
}

// applyLAN makes the routes through hosts of LANs as wanted: those that cannot
// be are left out, those that are not wanted go, missing ones are added and
// those that others have bent are bent back.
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
	links := make(map[string]int)
	for _, r := range d.LAN {
		if slices.ContainsFunc(d.Routes, func(o Route) bool { return o.Prefix == r.Prefix }) {
			errs = append(errs, fmt.Errorf("route %v via %v: the prefix is reached through the mesh", r.Prefix, r.Via))
			continue
		}
		i, err := facts.CheckLAN(r)
		if err != nil && !h.adopts(err, r, facts) {
			errs = append(errs, err)
			continue
		}
		if err != nil {
			i, _ = facts.OnLink(r.Via) // adopts has looked
		}
		want, links[i.Name] = append(want, lanRoute{r.Prefix, r.Via, i.Name}), i.Index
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
	if err := h.keep(next); err != nil {
		return errors.Join(append(errs, err)...)
	}
	have, err := h.lanRoutes()
	if err != nil {
		return errors.Join(append(errs, err)...)
	}
	for _, r := range want { // not syncRoutes: have includes the routes of other gateways on this host
		errs = append(errs, h.ensureRoute(have[r.prefix], kernelLANRoute(r, links[r.link])))
	}
	// The old form of a changed route no longer conflicts with anything.
	next = h.journal.clone()
	next.lan = slices.DeleteFunc(next.lan, func(r lanRoute) bool {
		return !slices.Contains(want, r) && slices.ContainsFunc(want, func(w lanRoute) bool { return w.prefix == r.prefix })
	})
	return errors.Join(append(errs, h.keep(next))...)
}

// adopts reports whether a route collides with itself, left by a run whose journal was deleted.
func (h *Host) adopts(err error, r LANRoute, facts Facts) bool {
	c, ok := errors.AsType[*CollisionError](err)
	if !ok || c.With.Protocol != RouteProtocol || c.With.Metric != RouteMetric || c.With.Prefix != r.Prefix || c.With.NextHop != r.Via {
		return false
	}
	i, err := facts.OnLink(r.Via)
	return err == nil && i.Name == c.With.Interface
}

// dropLAN removes the routes whose prefixes are not wanted any more.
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
	return errors.Join(err, h.keep(next))
}

// lanRoutes returns the routes with our mark and metric on other interfaces than
// that of the overlay, by prefix.
func (h *Host) lanRoutes() (map[netip.Prefix][]netlink.Route, error) {
	own := -1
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

// removeLAN removes routes in reverse order and returns those that could not be
// removed. One that is not there, or not exactly so, counts as removed; one whose
// interface has another name now is still ours.
func (h *Host) removeLAN(routes []lanRoute) (left []lanRoute, err error) {
	if len(routes) == 0 {
		return nil, nil
	}
	have, err := h.marked()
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

// marked returns the routes of all gateways on this host.
func (h *Host) marked() ([]netlink.Route, error) {
	filter := &netlink.Route{Protocol: RouteProtocol}
	routes, err := retry(func() ([]netlink.Route, error) {
		return h.nl.RouteListFiltered(netlink.FAMILY_ALL, filter, netlink.RT_FILTER_PROTOCOL)
	})
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	return slices.DeleteFunc(routes, func(r netlink.Route) bool { return r.Priority != RouteMetric }), nil
}
