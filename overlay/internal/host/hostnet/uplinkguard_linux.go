package hostnet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// A routing rule can tell the routes of one interface from those of another only by the interface's group. So the uplinks
// join uplinkGroup, and two rules come just before the kernel's rule for the main table:
//
//	32765: from all lookup main suppress_ifgroup UPLINKS
//	32765: from all lookup TABLE suppress_ifgroup OVERLAY
//
// The first rule routes every packet that does not go to an uplink. In the table of the second rule, each guarded prefix has
// an unreachable route behind a route through the overlay interface. The rule suppresses the latter, so the lookup continues
// as without these rules. That route vanishes with the interface, also at a crash, and the unreachable route then applies.
//
// All gateways of a host share the first rule and the group.
const (
	uplinkGuardPriority = mainPriority - 1
	mainPriority        = 32766 // of the kernel's rule for the main table
	uplinkGroup         = 'p'<<8 | 'u'
)

// uplinkGuardTable returns the routing table of UplinkGuard: "pu" and the same 16-bit hash as that of bypassTable.
func uplinkGuardTable(link string) int { return uplinkGroup<<16 | bypassTable(link)&0xffff }

// isUplinkGuard reports whether a rule is one of the two rules, of whichever gateway.
func isUplinkGuard(r netlink.Rule) bool {
	return r.Protocol == RouteProtocol && r.Priority == uplinkGuardPriority
}

// SetUplinkGuard installs g in place of the last UplinkGuard. Like a Guard, it needs no journal, and outlasts Close and a crash.
// It does nothing on a kernel without policy routing, and leaves out an uplink that another program has put into a group.
func (h *Host) SetUplinkGuard(ctx context.Context, g UplinkGuard) error {
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	if err := h.setUplinkGuard(g); err != nil {
		return fmt.Errorf("policy routing for the uplinks: %w", err)
	}
	return nil
}

func (h *Host) setUplinkGuard(g UplinkGuard) error {
	links, err := retry(h.nl.LinkList)
	if err != nil {
		return fmt.Errorf("list interfaces: %w", err)
	}
	var overlay netlink.Link
	overlayGroup := wireGuardGroup
	if i := slices.IndexFunc(links, func(l netlink.Link) bool { return l.Attrs().Name == h.cfg.Link }); i >= 0 {
		overlay = links[i]
		overlayGroup = cmp.Or(int(overlay.Attrs().Group), overlayGroup)
		if overlay.Attrs().Group == 0 && len(g.Prefixes) > 0 {
			if err := h.setGroup(overlay, overlayGroup); err != nil {
				return err
			}
		}
	}
	var errs []error
	var inUse, shared bool // by this gateway, and by another gateway
	for _, family := range families {
		rules, err := h.rules(family)
		if errors.Is(err, errors.ErrUnsupported) {
			continue
		}
		if err != nil {
			return err
		}
		// If the operator has moved the main table, the first rule would overtake the rules that precede that table.
		isMain := func(r netlink.Rule) bool { return r.Priority == mainPriority && r.Table == unix.RT_TABLE_MAIN }
		var routes []netlink.Route
		if len(g.Uplinks) > 0 && slices.ContainsFunc(rules, isMain) {
			routes = h.uplinkGuardRoutes(family, g, overlay)
		}
		have, err := listTable(family, uplinkGuardTable(h.cfg.Link))
		if err == nil {
			_, err = h.syncRoutes(have, routes, addFirst)
		}
		errs = append(errs, err, h.setUplinkGuardRules(family, rules, len(routes) > 0, overlayGroup))
		inUse = inUse || len(routes) > 0
		shared = shared || slices.ContainsFunc(rules, h.isOfOtherGateway)
	}
	for _, l := range links {
		isUplink := inUse && slices.Contains(g.Uplinks, l.Attrs().Name)
		switch group := l.Attrs().Group; {
		case isUplink && group == 0:
			errs = append(errs, h.setGroup(l, uplinkGroup))
		case !isUplink && group == uplinkGroup && !shared:
			errs = append(errs, h.setGroup(l, 0))
		}
	}
	return errors.Join(errs...)
}

func (h *Host) setGroup(l netlink.Link, group int) error {
	if err := h.nl.LinkSetGroup(l, group); err != nil && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("set group %d of %s: %w", group, l.Attrs().Name, err)
	}
	return nil
}

// uplinkGuardRoutes returns the content of the table for one family. overlay is nil if the interface is missing.
func (h *Host) uplinkGuardRoutes(family int, g UplinkGuard, overlay netlink.Link) (routes []netlink.Route) {
	isUp := overlay != nil && overlay.Attrs().Flags&net.FlagUp != 0
	for _, p := range g.Prefixes {
		if isUp { // before the unreachable route, which must not apply in between
			routes = append(routes, kernelRoute(overlay, Route{Prefix: p}, RouteMetric))
		}
		routes = append(routes, netlink.Route{Dst: ipNet(p), Type: unix.RTN_UNREACHABLE, Priority: RouteMetric + 1})
	}
	for _, p := range g.Except {
		routes = append(routes, netlink.Route{Dst: ipNet(p), Type: unix.RTN_THROW, Priority: RouteMetric - 1})
	}
	routes = slices.DeleteFunc(routes, func(r netlink.Route) bool {
		return familyOf(addrOf(r.Dst.IP)) != family || family == netlink.FAMILY_V6 && !h.sys.ipv6(h.cfg.Link)
	})
	for i := range routes {
		routes[i].Protocol = RouteProtocol
		routes[i].Table = uplinkGuardTable(h.cfg.Link)
	}
	return routes
}

func (h *Host) isOfOtherGateway(r netlink.Rule) bool {
	return isUplinkGuard(r) && r.Table != unix.RT_TABLE_MAIN && r.Table != uplinkGuardTable(h.cfg.Link)
}

// setUplinkGuardRules installs or removes the two rules of one family. rules are the host's present rules.
// The kernel puts a new rule after the rules with the same priority, so rules that are out of order are added again.
func (h *Host) setUplinkGuardRules(family int, rules []netlink.Rule, install bool, overlayGroup int) error {
	first := newRule(family, unix.RT_TABLE_MAIN, uplinkGuardPriority)
	first.SuppressIfgroup = uplinkGroup
	second := newRule(family, uplinkGuardTable(h.cfg.Link), uplinkGuardPriority)
	second.SuppressIfgroup = overlayGroup
	indexOf := func(w *netlink.Rule) int {
		return slices.IndexFunc(rules, func(r netlink.Rule) bool {
			return isUplinkGuard(r) && r.Table == w.Table && r.SuppressIfgroup == w.SuppressIfgroup
		})
	}
	firstAt, secondAt := indexOf(first), indexOf(second)
	overtakesOperator := slices.ContainsFunc(rules[firstAt+1:], func(r netlink.Rule) bool {
		return r.Priority == uplinkGuardPriority && !isUplinkGuard(r)
	})
	needsFirst := install || slices.ContainsFunc(rules, h.isOfOtherGateway)
	keepsFirst := needsFirst && firstAt >= 0 && !overtakesOperator
	keepsSecond := install && keepsFirst && secondAt > firstAt

	// The second rule must not apply without the first, so it is removed before and added after the first.
	for i, r := range slices.Backward(rules) {
		stays := i == firstAt && keepsFirst || i == secondAt && keepsSecond
		if stays || !isUplinkGuard(r) || h.isOfOtherGateway(r) {
			continue
		}
		if err := h.nl.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("remove rule %s: %w", ruleText(r), err)
		}
	}
	var missing []*netlink.Rule
	if needsFirst && !keepsFirst {
		missing = append(missing, first)
	}
	if install && !keepsSecond {
		missing = append(missing, second)
	}
	for _, r := range missing {
		if err := addSuppressingRule(r); err != nil && !errors.Is(err, unix.EEXIST) { // another gateway may just have added the first rule
			return fmt.Errorf("add rule %s: %w", ruleText(*r), err)
		}
	}
	return nil
}

// addSuppressingRule encodes the request itself, because the netlink library drops SuppressIfgroup for a table above 255.
func addSuppressingRule(r *netlink.Rule) error {
	request := nl.NewNetlinkRequest(unix.RTM_NEWRULE, unix.NLM_F_CREATE|unix.NLM_F_EXCL|unix.NLM_F_ACK)
	request.AddData(&nl.RtMsg{RtMsg: unix.RtMsg{Family: uint8(r.Family), Type: unix.FR_ACT_TO_TBL}})
	request.AddData(nl.NewRtAttr(unix.FRA_PRIORITY, nl.Uint32Attr(uint32(r.Priority))))
	request.AddData(nl.NewRtAttr(unix.FRA_TABLE, nl.Uint32Attr(uint32(r.Table))))
	request.AddData(nl.NewRtAttr(unix.FRA_SUPPRESS_IFGROUP, nl.Uint32Attr(uint32(r.SuppressIfgroup))))
	request.AddData(nl.NewRtAttr(unix.FRA_PROTOCOL, nl.Uint8Attr(r.Protocol)))
	_, err := request.Execute(unix.NETLINK_ROUTE, 0)
	return err
}
