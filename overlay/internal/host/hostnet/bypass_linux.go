package hostnet

import (
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"math"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// bypassTables is the lowest number of a bypass table. A table number consists of "pm" and a 16-bit hash of the overlay
// interface's name, so it is far from the small numbers that administrators and network managers use.
const bypassTables = 'p'<<24 | 'm'<<16

// bypassTable is the routing table with the bypass routes of one gateway. Everything in it is ours, so
// it needs no journal.
func bypassTable(link string) int {
	sum := fnv.New32a()
	_, _ = sum.Write([]byte(link)) // never fails
	return bypassTables | int(sum.Sum32()&0xffff)
}

// SetBypass installs bypass routes for the packets that this host sends from the given UDP ports, and reports whether the
// installed routes have changed. It continues after errors, and returns ErrClosed after Close.
//
// Each of addrs gets a host route, unless Facts.IsConnectedOrHostRouted shows that the address needs none. Each prefix of
// around gets the routes of Facts.BypassAround. A bypass route copies the route that the host would take without the
// overlay according to f, unless PreferBypass has named another route.
//
// Bypass routes are in a table of their own, which a policy rule selects only for the packets from those ports. All other
// traffic of the host and its LANs to the same addresses goes through the overlay, and foreign routes stay as they are.
func (h *Host) SetBypass(ctx context.Context, f Facts, ports []uint16, addrs []netip.Addr, around []netip.Prefix) (changed bool, err error) {
	if err := h.lock(ctx); err != nil {
		return false, err
	}
	defer h.unlock()
	var failovers map[netip.Addr]BypassRoute
	if d := h.preferred.Load(); d != nil {
		failovers = *d
	}
	if len(addrs)+len(failovers)+len(h.bypass) == 0 { // no address needs a route, and no route is left to remove
		return false, nil
	}
	before := h.bypass
	h.bypass, err = h.setBypass(ports, f.planBypass(addrs, around, failovers))
	if err != nil {
		err = fmt.Errorf("host network: %w", err)
	}
	return !slices.Equal(before, h.bypass), err
}

// PreferBypass replaces the routes that the next SetBypass prefers to the host's own choice, for uplink
// failover. SetBypass ignores a preferred route that the host does not have at that time.
func (h *Host) PreferBypass(routes map[netip.Addr]BypassRoute) { h.preferred.Store(&routes) }

// setBypass replaces the bypass routes of both families, and returns the routes that it has installed.
func (h *Host) setBypass(ports []uint16, want []BypassRoute) (installed []BypassRoute, err error) {
	var errs []error
	for _, family := range families {
		var ofFamily []BypassRoute
		for _, w := range want {
			if w.To.IsValid() && familyOf(w.To.Addr()) == family {
				ofFamily = append(ofFamily, w)
			}
		}
		more, err := h.setBypassOf(family, ports, ofFamily)
		installed = append(installed, more...)
		errs = append(errs, err)
	}
	return installed, errors.Join(errs...)
}

// setBypassOf replaces the bypass rules and routes of one family, and returns the routes that it has installed.
func (h *Host) setBypassOf(family int, ports []uint16, want []BypassRoute) (installed []BypassRoute, err error) {
	table := bypassTable(h.cfg.Link)
	have, err := listTable(family, table)
	if err != nil {
		return nil, err
	}
	if len(want) > 0 {
		err = h.addBypassRules(family, table, ports)
	} else {
		err = h.removeBypassRules(family, table)
	}
	errs := []error{err}
	if err != nil {
		want = nil // without the rules, the routes would have no effect
	}
	var routes []netlink.Route
	for _, w := range want {
		r, err := h.kernelBypassRoute(w, table)
		if err != nil {
			errs = append(errs, fmt.Errorf("route to %v through %v: %w", w.To, w, err))
			continue
		}
		routes = append(routes, r)
		installed = append(installed, w)
	}
	// syncRoutes deletes every route of have that is not in routes. If the loop above has failed for a destination, the
	// old route to that destination must stay, so that its packets do not enter the overlay. It is therefore taken out of have.
	lacksReplacement := func(r netlink.Route) bool {
		to := prefixOf(r.Dst, family)
		replaces := func(w BypassRoute) bool { return w.To == to }
		return !slices.ContainsFunc(installed, replaces) && slices.ContainsFunc(want, replaces)
	}
	have = slices.DeleteFunc(have, lacksReplacement)
	failed, err := h.syncRoutes(have, routes, removeFirst)
	installed = slices.DeleteFunc(installed, func(w BypassRoute) bool { return slices.Contains(failed, w.To) })
	return installed, errors.Join(append(errs, err)...)
}

// kernelBypassRoute converts a bypass route for netlink. An exception, which has no interface, becomes a throw route,
// so that the lookup continues with the next rule.
func (h *Host) kernelBypassRoute(w BypassRoute, table int) (netlink.Route, error) {
	if err := w.validate(); err != nil {
		return netlink.Route{}, err
	}
	next := netlink.Route{Dst: ipNet(w.To), Protocol: RouteProtocol, Priority: RouteMetric, Table: table, Type: unix.RTN_THROW, MTU: w.MTU}
	if w.Interface != "" {
		link, err := h.link(w.Interface)
		if err != nil {
			return netlink.Route{}, err
		}
		next.Type, next.LinkIndex = unix.RTN_UNICAST, link.Attrs().Index
	}
	switch {
	case w.Interface == "": // a throw route has neither a next hop nor a scope
	case w.Via.IsValid():
		// The host's own route already uses this next hop on this interface. The flag onlink makes the kernel accept
		// the next hop even if no subnet of the interface contains it.
		next.Gw, next.Flags = w.Via.AsSlice(), int(netlink.FLAG_ONLINK)
	case w.To.Addr().Is4(): // an IPv4 route without a next hop has link scope
		next.Scope = netlink.SCOPE_LINK
	}
	if w.Source.IsValid() {
		next.Src = w.Source.AsSlice()
	}
	return next, nil
}

// addBypassRules installs a rule for each UDP source port that looks up the bypass table. The rules go just before the
// first rule that looks up the main table, which has the routes of the overlay. Earlier rules, such as those for
// packets from one address, still decide first.
//
// The kernel's reverse path check evaluates the same rules with the ports swapped (__fib_validate_source in
// net/ipv4/fib_frontend.c). A strict reverse path filter therefore accepts the replies.
func (h *Host) addBypassRules(family, table int, ports []uint16) error {
	rules, err := h.rules(family)
	if err != nil {
		return err
	}
	mainPriority := math.MaxInt32
	for _, r := range rules {
		if r.Table == unix.RT_TABLE_MAIN {
			mainPriority = min(mainPriority, r.Priority)
		}
	}
	var want []*netlink.Rule
	for _, port := range slices.Compact(slices.Sorted(slices.Values(ports))) {
		r := newRule(family, table, max(mainPriority-1, 0))
		r.IPProto = unix.IPPROTO_UDP
		r.Sport = netlink.NewRulePortRange(port, port)
		want = append(want, r)
	}
	err, _ = h.syncRules(table, rules, want) // a stale rule does no harm, and the next call removes it
	return err
}

// removeBypassRules deletes all rules that look up a bypass table.
func (h *Host) removeBypassRules(family, table int) error {
	rules, err := h.rules(family)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(h.syncRules(table, rules, nil)) // no rule is wanted
}

// removeBypass deletes all bypass routes of the gateway with that overlay interface.
func (h *Host) removeBypass(link string) error {
	var errs []error
	table := bypassTable(link)
	for _, family := range families {
		errs = append(errs, h.removeBypassRules(family, table))
		have, err := listTable(family, table)
		errs = append(errs, err, h.deleteRoutes(have...))
	}
	return errors.Join(errs...)
}
