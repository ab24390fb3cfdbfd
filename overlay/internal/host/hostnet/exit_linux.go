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
//	108: from all iif lo goto 110
//	108: from all fwmark 0x6d000000/0xff000000 goto 110
//	109: from 192.168.20.0/24 lookup TABLE
//	110: from all nop
const (
	exemptPriority = RouteProtocol - 1 + iota
	selectPriority
	resumePriority
)

// exitTable is "px" and the 16 bits of bypassTable. All rules name the table, which marks them as ours.
func exitTable(link string) int { return 'p'<<24 | 'x'<<16 | bypassTable(link)&0xffff }

// SetExit makes the policy routing as desired. Like a Guard, it needs no journal and outlasts Close and a crash: the
// routes into the overlay then go with the interface, and the unreachable routes remain.
func (h *Host) SetExit(ctx context.Context, e Exit) error {
	if err := h.take(ctx); err != nil {
		return err
	}
	defer h.release()
	if h.withoutExit && len(e.Senders) == 0 {
		return nil
	}
	var errs []error
	for _, family := range families {
		have, err := h.rules(family)
		switch {
		case errors.Is(err, errors.ErrUnsupported) && (len(e.Senders) == 0 || family == netlink.FAMILY_V6 && !h.sys.ipv6("all")):
		case err != nil:
			errs = append(errs, err)
		case len(e.Senders) == 0:
			errs = append(errs, h.setExitRules(family, have, nil), h.setExitRoutes(family, Exit{}))
		default:
			errs = append(errs, h.setExitRoutes(family, e), h.setExitRules(family, have, e.Senders))
		}
	}
	err := errors.Join(errs...)
	if h.withoutExit = err == nil && len(e.Senders) == 0; err != nil {
		return fmt.Errorf("policy routing for the exit node: %w", err)
	}
	return nil
}

func (h *Host) setExitRules(family int, have []netlink.Rule, senders []Sender) error {
	table := exitTable(h.cfg.Link)
	var want []*netlink.Rule
	add := func(priority int) *netlink.Rule {
		r := newRule(family, table, priority)
		want = append(want, r)
		return r
	}
	if len(senders) > 0 {
		add(resumePriority).Type = nl.FR_ACT_NOP
		own, reply := add(exemptPriority), add(exemptPriority)
		own.IifName, own.Goto = "lo", resumePriority
		reply.Mark, reply.Mask, reply.Goto = ReplyMark, new(MarkMask), resumePriority
	}
	for _, s := range senders {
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
