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

// bypassTables is the first number of the bypass tables: "pm" and 16 bits of the overlay interface's
// name, far from the small numbers that administrators and network managers use.
const bypassTables = 'p'<<24 | 'm'<<16

// bypassTable is the routing table with the bypass routes of one gateway. Everything in it is ours, so
// it needs no journal.
func bypassTable(link string) int {
	sum := fnv.New32a()
	_, _ = sum.Write([]byte(link)) // never fails
	return bypassTables | int(sum.Sum32()&0xffff)
}

// families are those that a host may have.
var families = [...]int{netlink.FAMILY_V4, netlink.FAMILY_V6}

func familyOf(a netip.Addr) int {
	if a.Is4() {
		return netlink.FAMILY_V4
	}
	return netlink.FAMILY_V6
}

// SetBypass installs bypass routes for packets that leave from these UDP ports of this host: to each of
// the addresses, and around them to the rest of these prefixes. They are the routes that the host
// would take by these facts without the overlay, or those set by PreferBypass; an address with a longer
// route of the host needs none. It reports whether anything changed.
//
// Bypass routes are in a table of their own, which a policy rule selects for these packets only: what
// the host and its LANs send to the same addresses goes through the overlay, and foreign routes stay
// as they are. It continues after errors, and returns ErrClosed after Close.
func (h *Host) SetBypass(ctx context.Context, f Facts, ports []uint16, addrs []netip.Addr, around []netip.Prefix) (changed bool, err error) {
	if err := h.take(ctx); err != nil {
		return false, err
	}
	defer h.release()
	var failovers map[netip.Addr]BypassRoute
	if d := h.preferred.Load(); d != nil {
		failovers = *d
	}
	if len(addrs)+len(failovers)+len(h.bypass) == 0 {
		return false, nil
	}
	before := h.bypass
	h.bypass, err = h.setBypass(ports, f.plan(addrs, around, failovers))
	if err != nil {
		err = fmt.Errorf("host network: %w", err)
	}
	return !slices.Equal(before, h.bypass), err
}

// PreferBypass replaces the routes that the next SetBypass prefers to the host's own choice, for uplink
// failover. One that the host no longer has is ignored.
func (h *Host) PreferBypass(ways map[netip.Addr]BypassRoute) { h.preferred.Store(&ways) }

func (h *Host) setBypass(ports []uint16, want []BypassRoute) (stand []BypassRoute, err error) {
	var errs []error
	for _, family := range families {
		var of []BypassRoute
		for _, w := range want {
			if w.To.IsValid() && familyOf(w.To.Addr()) == family {
				of = append(of, w)
			}
		}
		stood, err := h.setBypassOf(family, ports, of)
		stand, errs = append(stand, stood...), append(errs, err)
	}
	return stand, errors.Join(errs...)
}

// setBypassOf installs the bypass routes of one family.
func (h *Host) setBypassOf(family int, ports []uint16, want []BypassRoute) (stand []BypassRoute, err error) {
	table := bypassTable(h.cfg.Link)
	have, err := listTable(family, table)
	if err != nil {
		return nil, err
	}
	if len(want) > 0 { // without the rule nothing of it counts
		err = h.addBypassRules(family, table, ports)
	} else {
		err = h.removeBypassRules(family, table)
	}
	errs := []error{err}
	if err != nil {
		want = nil
	}
	var routes []netlink.Route
	for _, w := range want {
		r, err := h.kernelBypassRoute(w, table)
		if err != nil {
			errs = append(errs, fmt.Errorf("route to %v through %v: %w", w.To, w, err))
			continue
		}
		routes = append(routes, r)
		stand = append(stand, w)
	}
	// A route whose replacement could not be built stays, so that its packets do not enter the overlay.
	have = slices.DeleteFunc(have, func(r netlink.Route) bool {
		to := prefixOf(r.Dst, family)
		replaces := func(w BypassRoute) bool { return w.To == to }
		return !slices.ContainsFunc(stand, replaces) && slices.ContainsFunc(want, replaces)
	})
	failed, err := h.syncRoutes(have, routes, removeFirst)
	stand = slices.DeleteFunc(stand, func(w BypassRoute) bool { return slices.Contains(failed, w.To) })
	return stand, errors.Join(append(errs, err)...)
}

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
	case w.Interface == "":
	case w.Via.IsValid():
		// The host's route has this next hop on this interface already, with or
		// without a network of an address there.
		next.Gw, next.Flags = w.Via.AsSlice(), int(netlink.FLAG_ONLINK)
	case w.To.Addr().Is4():
		next.Scope = netlink.SCOPE_LINK
	}
	if w.Source.IsValid() {
		next.Src = w.Source.AsSlice()
	}
	return next, nil
}

// addBypassRules has packets from the ports look into the table before the first rule that
// may lead to the routes of the overlay, which are in the main table. Rules before that
// one, such as those for packets from one address, decide first. The kernel asks the
// same rule, with the ports swapped, whether what comes in has a plausible source
// (__fib_validate_source in net/ipv4/fib_frontend.c), so that strict reverse path
// filters let the answers in.
func (h *Host) addBypassRules(family, table int, ports []uint16) error {
	rules, err := h.rules(family)
	if err != nil {
		return err
	}
	before := math.MaxInt32
	for _, r := range rules {
		if r.Table == unix.RT_TABLE_MAIN {
			before = min(before, r.Priority)
		}
	}
	var want []*netlink.Rule
	for _, port := range slices.Compact(slices.Sorted(slices.Values(ports))) {
		r := newRule(family, table, max(before-1, 0))
		r.IPProto = unix.IPPROTO_UDP
		r.Sport = netlink.NewRulePortRange(port, port)
		want = append(want, r)
	}
	err, _ = h.syncRules(table, rules, want) // a stale rule does no harm, and the next call removes it
	return err
}

// removeBypassRules takes the rule away.
func (h *Host) removeBypassRules(family, table int) error {
	rules, err := h.rules(family)
	if errors.Is(err, errors.ErrUnsupported) {
		return nil
	}
	if err != nil {
		return err
	}
	return errors.Join(h.syncRules(table, rules, nil))
}

// rules lists the rules of a family; an error that matches errors.ErrUnsupported
// means that the kernel has none at all, or not this family.
func (h *Host) rules(family int) ([]netlink.Rule, error) {
	rules, err := retry(func() ([]netlink.Rule, error) { return h.nl.RuleList(family) })
	switch {
	case errors.Is(err, unix.EOPNOTSUPP), errors.Is(err, unix.EAFNOSUPPORT):
		return nil, fmt.Errorf("this kernel has no policy routing (CONFIG_IP_MULTIPLE_TABLES): %w", errors.ErrUnsupported)
	case err != nil:
		return nil, fmt.Errorf("list rules: %w", err)
	}
	return rules, nil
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

// byRule returns the default routes that rules have for packets from single addresses of this host, as
// is usual where each uplink has a table of its own. The kernel is asked where such a packet goes:
// rules can take many forms, and a table may be long.
func (h *Host) byRule(f Facts) ([]HostRoute, error) {
	var out []HostRoute
	for n, family := range families {
		rules, err := h.rules(family)
		if errors.Is(err, errors.ErrUnsupported) {
			continue
		}
		if err != nil {
			return nil, err
		}
		rules = slices.DeleteFunc(rules, func(r netlink.Rule) bool { return r.Src == nil || !isForeign(r) })
		if len(rules) == 0 {
			continue
		}
		for _, a := range f.usable() {
			from := a.Prefix.Addr()
			if familyOf(from) != family || !slices.ContainsFunc(rules, func(r netlink.Rule) bool { return contains(r.Src, from) }) {
				continue
			}
			routes, err := h.nl.RouteGetWithOptions(Outside[n].AsSlice(), &netlink.RouteGetOptions{SrcAddr: from.AsSlice()})
			if err != nil || len(routes) == 0 || !slices.ContainsFunc(rules, func(r netlink.Rule) bool { return r.Table == routes[0].Table }) {
				continue // no route for it, or the common one
			}
			i := slices.IndexFunc(f.Interfaces, func(i Interface) bool { return i.Index == routes[0].LinkIndex })
			if i < 0 || f.Interfaces[i].Ours {
				continue
			}
			out = append(out, HostRoute{Prefix: prefixOf(nil, family), Interface: f.Interfaces[i].Name, NextHop: addrOf(routes[0].Gw), Source: from})
		}
	}
	return out, nil
}
