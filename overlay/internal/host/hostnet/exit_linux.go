package hostnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// The priorities of the rules of Exit. They precede those of other programs, which would lead past the exit:
//
//	107: from all fwmark 0x6e000000/0xff000000 iif lo lookup TABLE
//	108: from all iif lo goto 110
//	108: from all fwmark 0x6d000000/0xff000000 goto 110
//	109: from 192.168.20.0/24 lookup TABLE
//	110: from all nop
const (
	reversePathPriority = RouteProtocol - 2 + iota
	exemptPriority
	selectPriority
	resumePriority
)

// defaultsPriority is that of the rules for Exit.Defaults. They follow the kernel's rules for the tables main and default.
const defaultsPriority = 32768

// exitTable is "px" and the 16 bits of bypassTable. All rules name the table, which marks them as ours.
func exitTable(link string) int { return 'p'<<24 | 'x'<<16 | bypassTable(link)&0xffff }

// SetExit makes the policy routing as desired. Like a Guard, it needs no journal and outlasts Close and a crash: the
// routes into the overlay then go with the interface, and the unreachable routes remain.
func (h *Host) SetExit(ctx context.Context, e Exit) error {
	if err := h.take(ctx); err != nil {
		return err
	}
	defer h.release()
	empty := len(e.Senders)+len(e.Defaults) == 0
	if h.withoutExit && empty {
		return nil
	}
	var errs []error
	for _, family := range families {
		have, err := h.rules(family)
		switch {
		case errors.Is(err, errors.ErrUnsupported) && (empty || family == netlink.FAMILY_V6 && !h.sys.ipv6("all")):
		case err != nil:
			errs = append(errs, err)
		case empty:
			errs = append(errs, h.setExitRules(family, have, Exit{}), h.setExitRoutes(family, Exit{}))
		default:
			errs = append(errs, h.setExitRoutes(family, e), h.setExitRules(family, have, e))
		}
	}
	err := errors.Join(errs...)
	h.withoutExit = err == nil && empty
	if err != nil {
		return fmt.Errorf("policy routing for the exit node: %w", err)
	}
	return nil
}

func (h *Host) setExitRules(family int, have []netlink.Rule, e Exit) error {
	table := exitTable(h.cfg.Link)
	var want []*netlink.Rule
	add := func(priority int) *netlink.Rule {
		r := newRule(family, table, priority)
		want = append(want, r)
		return r
	}
	if slices.ContainsFunc(e.Defaults, func(r HostRoute) bool { return familyOf(r.Prefix.Addr()) == family }) {
		for _, link := range e.Tunnels {
			add(defaultsPriority).IifName = link
		}
	}
	if len(e.Senders) > 0 {
		reversePath := add(reversePathPriority)
		reversePath.IifName = "lo"
		reversePath.Mark = FromExitMark
		reversePath.Mask = new(MarkMask)
		add(resumePriority).Type = nl.FR_ACT_NOP
		own, reply := add(exemptPriority), add(exemptPriority)
		own.IifName, own.Goto = "lo", resumePriority
		reply.Mark, reply.Mask, reply.Goto = ReplyMark, new(MarkMask), resumePriority
	}
	for _, s := range e.Senders {
		if familyOf(s.From.Addr()) == family {
			r := add(selectPriority)
			if r.IifName = s.Link; s.From.Bits() > 0 {
				r.Src = ipNet(s.From)
			}
		}
	}
	return errors.Join(h.syncRules(table, have, want))
}

func (h *Host) setExitRoutes(family int, e Exit) error {
	table := exitTable(h.cfg.Link)
	have, err := listTable(family, table)
	if err != nil {
		return err
	}
	var want []netlink.Route
	add := func(p netip.Prefix, r netlink.Route) {
		if familyOf(p.Addr()) == family {
			r.Dst = ipNet(p)
			r.Protocol = RouteProtocol
			r.Table = table
			want = append(want, r)
		}
	}
	for _, r := range e.Defaults {
		l, err := h.nl.LinkByName(r.Interface)
		if err != nil {
			continue // Watch reports that the interface is gone
		}
		route := netlink.Route{Type: unix.RTN_UNICAST, Priority: RouteMetric, LinkIndex: l.Attrs().Index, MTU: r.MTU}
		if r.NextHop.IsValid() {
			route.Gw = r.NextHop.AsSlice()
			route.Flags = unix.RTNH_F_ONLINK
		}
		add(r.Prefix, route)
	}
	for _, p := range e.Except {
		add(p, netlink.Route{Type: unix.RTN_THROW, Priority: RouteMetric})
	}
	for _, p := range e.Unreachable {
		add(p, netlink.Route{Type: unix.RTN_UNREACHABLE, Priority: RouteMetric + 1})
	}
	if l, err := h.link(h.cfg.Link); err == nil && l.Attrs().Flags&net.FlagUp != 0 { // Watch reports when it comes up
		for _, r := range e.Routes {
			add(r.Prefix, kernelRoute(l, r, RouteMetric))
		}
	}
	_, err = h.syncRoutes(have, want, addFirst)
	return err
}

// ForwardsForOthers reports whether another program has enabled forwarding on an interface, for the family of p.
func (h *Host) ForwardsForOthers(link string, p netip.Prefix) bool {
	if h.take(context.Background()) != nil {
		return false
	}
	defer h.release()
	keys := []setting{setting4(link, forwarding)}
	if p.Addr().Is6() {
		keys = []setting{allForwarding6, setting6(link, forceForwarding)}
	}
	return slices.ContainsFunc(keys, func(k setting) bool {
		ours := h.journal.find(k)
		return h.sys.on(k) && (ours == nil || !h.sys.is(k, ours.new))
	})
}

// policyDefaults returns Facts.PolicyDefaults. Like byRule, it asks the kernel where a packet goes.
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
