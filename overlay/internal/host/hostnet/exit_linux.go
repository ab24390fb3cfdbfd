package hostnet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// The priorities of the rules of Exit. The rules send the forwarded packets of Exit.Senders to the exit table, and all other
// packets past that table. They precede the rules of other programs, which would route packets past the exit node.
//
// Rule 107 serves the reverse path filter (FromExitMark). The rules 108 exempt this host's own packets and the packets
// with ReplyMark. The rules 109 select Exit.Senders, and rule 110 is only the target of the jumps:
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

// exitTable returns the routing table of Exit. Its number consists of "px" and the same 16-bit hash as that of bypassTable.
// All rules of Exit name the table, even those that do not look it up, which marks the rules as ours.
func exitTable(link string) int { return 'p'<<24 | 'x'<<16 | bypassTable(link)&0xffff }

// SetExit installs the rules and routes of e, and removes all others of the exit table. Like a Guard, they need no journal
// and outlast Close and a crash. The routes into the overlay then vanish with the interface, and the unreachable routes remain.
func (h *Host) SetExit(ctx context.Context, e Exit) error {
	if err := h.lock(ctx); err != nil {
		return err
	}
	defer h.unlock()
	empty := len(e.Senders)+len(e.Defaults) == 0
	if h.withoutExit && empty {
		return nil
	}
	var errs []error
	for _, family := range families {
		have, err := h.rules(family)
		switch {
		case errors.Is(err, errors.ErrUnsupported) && empty: // without policy routing, there is nothing to remove
		case errors.Is(err, errors.ErrUnsupported) && family == netlink.FAMILY_V6 && !h.sys.ipv6("all"): // the host has no IPv6
		case err != nil:
			errs = append(errs, err)
		case empty: // the rules are removed before their routes
			errs = append(errs, h.setExitRules(family, have, Exit{}), h.setExitRoutes(family, Exit{}))
		default: // the routes are installed before their rules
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

// RestorePolicyRouting is SetExit and SetUplinkGuard for a gateway that does not run. Unlike Open, it leaves the journal of
// the last run alone.
func RestorePolicyRouting(link string, e Exit, g UplinkGuard, log *slog.Logger) error {
	h, err := newHost(Config{Link: link, Logger: log}, sysctls{})
	if err != nil {
		return err
	}
	defer h.closeSockets()
	return errors.Join(h.SetExit(context.Background(), e), h.SetUplinkGuard(context.Background(), g))
}

// setExitRules installs the rules 107 to 110 of one family, as listed above, and the rules for e.Defaults.
// have are the host's present rules.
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

		own := add(exemptPriority)
		own.IifName = "lo"
		own.Goto = resumePriority

		reply := add(exemptPriority)
		reply.Mark = ReplyMark
		reply.Mask = new(MarkMask)
		reply.Goto = resumePriority
	}
	for _, s := range e.Senders {
		if familyOf(s.From.Addr()) == family {
			r := add(selectPriority)
			r.IifName = s.Link
			if s.From.Bits() > 0 { // a rule without a source selector matches all sources
				r.Src = ipNet(s.From)
			}
		}
	}
	return errors.Join(h.syncRules(table, have, want))
}

// setExitRoutes fills the exit table of one family. The unreachable routes have a higher metric than the routes into the
// overlay, so they apply only while those are missing.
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
	for _, p := range e.Except { // a throw route makes the lookup continue with the next rule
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
