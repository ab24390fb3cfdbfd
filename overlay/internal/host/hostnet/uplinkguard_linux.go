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
// The kernel's WireGuard interface outlasts a crash. A third rule therefore gives it the forwarded packets that the second rule
// has let pass. This host's own packets are exempt, because the endpoint of a peer may have a host route on an uplink.
//
//	32765: not from all iif lo lookup TABLE
//
// All gateways of a host share the first rule and the group.
const (
	uplinkGuardPriority = mainPriority - 1
	mainPriority        = 32766 // of the kernel's rule for the main table
	uplinkGroup         = 'p'<<8 | 'u'
)

// uplinkGuardTable returns the routing table of UplinkGuard: "pu" and the same 16-bit hash as that of bypassTable.
func uplinkGuardTable(link string) int { return uplinkGroup<<16 | bypassTable(link)&0xffff }

// isUplinkGuard reports whether a rule is one of these rules, of whichever gateway.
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
		if needsGroup := overlay.Attrs().Group == 0 && len(g.Prefixes) > 0; needsGroup {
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
		if canGuard := len(g.Uplinks) > 0 && slices.ContainsFunc(rules, isMain); canGuard {
			routes = h.uplinkGuardRoutes(family, g, overlay)
		}
		have, err := listTable(family, uplinkGuardTable(h.cfg.Link))
		if err == nil {
			_, err = h.syncRoutes(have, routes, addFirst)
		}
		want := h.uplinkGuardRules(family, overlay, overlayGroup)
		sharesFamily := slices.ContainsFunc(rules, h.isOfOtherGateway)
		switch {
		case len(routes) > 0:
		case sharesFamily:
			want = want[:1]
		default:
			want = nil
		}
		errs = append(errs, err, h.setUplinkGuardRules(rules, want))
		inUse = inUse || len(routes) > 0
		shared = shared || sharesFamily
	}
	for _, l := range links {
		isUplink := inUse && slices.Contains(g.Uplinks, l.Attrs().Name)
		mayBeUplink := isUplink || shared // the uplinks of another gateway are unknown
		switch group := l.Attrs().Group; {
		case isUplink && group == 0:
			errs = append(errs, h.setGroup(l, uplinkGroup))
		case !mayBeUplink && group == uplinkGroup:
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
	if isOff := family == netlink.FAMILY_V6 && !h.sys.ipv6(h.cfg.Link); isOff {
		return nil
	}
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
	routes = slices.DeleteFunc(routes, func(r netlink.Route) bool { return familyOf(addrOf(r.Dst.IP)) != family })
	for i := range routes {
		routes[i].Protocol = RouteProtocol
		routes[i].Table = uplinkGuardTable(h.cfg.Link)
	}
	return routes
}

func (h *Host) isOfOtherGateway(r netlink.Rule) bool {
	isShared, isOwn := r.Table == unix.RT_TABLE_MAIN, r.Table == uplinkGuardTable(h.cfg.Link)
	return isUplinkGuard(r) && !isShared && !isOwn
}

// uplinkGuardRules returns the rules of one family, in their order. overlay is nil if the interface is missing.
func (h *Host) uplinkGuardRules(family int, overlay netlink.Link, overlayGroup int) []*netlink.Rule {
	first := newRule(family, unix.RT_TABLE_MAIN, uplinkGuardPriority)
	first.SuppressIfgroup = uplinkGroup
	second := newRule(family, uplinkGuardTable(h.cfg.Link), uplinkGuardPriority)
	second.SuppressIfgroup = overlayGroup
	if outlastsCrash := overlay != nil && overlay.Type() != "tuntap"; !outlastsCrash {
		return []*netlink.Rule{first, second}
	}
	third := newRule(family, uplinkGuardTable(h.cfg.Link), uplinkGuardPriority)
	third.Invert, third.IifName = true, "lo"
	return []*netlink.Rule{first, second, third}
}

// setUplinkGuardRules makes want the rules of this gateway in one family. have are the host's present rules.
// The kernel puts a new rule after the rules with the same priority, so rules that are out of order are added again.
func (h *Host) setUplinkGuardRules(have []netlink.Rule, want []*netlink.Rule) error {
	isOperators := func(r netlink.Rule) bool { return r.Priority == uplinkGuardPriority && !isUplinkGuard(r) }
	var kept []int // the positions of the leading rules of want that are in order
	for i, r := range have {
		if isOperators(r) { // our rules must not overtake it
			kept = nil
		} else if next := len(kept); next < len(want) && isUplinkGuard(r) && sameGuardRule(r, *want[next]) {
			kept = append(kept, i)
		}
	}
	// No rule may apply without its predecessors, so it is removed before them and added after them.
	for i, r := range slices.Backward(have) {
		if isOurs := isUplinkGuard(r) && !h.isOfOtherGateway(r); !isOurs || slices.Contains(kept, i) {
			continue
		}
		if err := h.nl.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
			return fmt.Errorf("remove rule %s: %w", ruleText(r), err)
		}
	}
	for _, r := range want[len(kept):] {
		add := addSuppressingRule
		if r.SuppressIfgroup < 0 {
			add = h.nl.RuleAdd
		}
		if err := add(r); err != nil && !errors.Is(err, unix.EEXIST) { // another gateway may just have added the first rule
			return fmt.Errorf("add rule %s: %w", ruleText(*r), err)
		}
	}
	return nil
}

// sameGuardRule compares the attributes in which the rules of UplinkGuard differ.
func sameGuardRule(a, b netlink.Rule) bool {
	return a.Table == b.Table && a.SuppressIfgroup == b.SuppressIfgroup && a.IifName == b.IifName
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
