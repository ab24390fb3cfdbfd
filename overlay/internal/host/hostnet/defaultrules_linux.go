package hostnet

import (
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// DefaultRules returns the foreign policy rules that can lead packets for the mesh to a default route, and so past the
// overlay interface link. For example, "from 192.168.10.0/24 lookup 100" does so if table 100 has only a default route.
//
// A rule is reported for one of the prefixes if three conditions hold:
//  1. The rule selects packets for the prefix (destinationsOf).
//  2. No earlier rule sends all these packets to the main table (mainPrecedes).
//  3. The rule's table has only a default route for at least a part of the prefix (onlyByDefault).
//
// DefaultRules assumes that some packet matches each selector other than the destination, and that the main table has a
// route for each prefix.
func DefaultRules(link string, prefixes []netip.Prefix) (found []DefaultRule, _ error) {
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("policy routing: %w", err)
	}
	defer nl.Close()
	h := &Host{cfg: Config{Link: link}, nl: nl}
	for _, family := range families {
		rules, err := h.rules(family)
		if errors.Is(err, errors.ErrUnsupported) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("policy routing: %w", err)
		}
		ofOtherFamily := func(p netip.Prefix) bool { return p.Addr().Is4() != (family == netlink.FAMILY_V4) }
		more, err := h.defaultRules(family, rules, slices.DeleteFunc(slices.Clone(prefixes), ofOtherFamily))
		if err != nil {
			return nil, fmt.Errorf("policy routing: %w", err)
		}
		found = append(found, more...)
	}
	return found, nil
}

// defaultRules is DefaultRules for the rules and prefixes of one family. The rules are in the order of evaluation.
func (h *Host) defaultRules(family int, rules []netlink.Rule, prefixes []netip.Prefix) (found []DefaultRule, _ error) {
	notForeign := []int{unix.RT_TABLE_UNSPEC, unix.RT_TABLE_LOCAL, unix.RT_TABLE_MAIN, bypassTable(h.cfg.Link), exitTable(h.cfg.Link)}
	for i, rule := range rules {
		if slices.Contains(notForeign, rule.Table) {
			continue
		}
		selected := slices.DeleteFunc(destinationsOf(rule, prefixes), func(p netip.Prefix) bool { return mainPrecedes(rules[:i], rule, p) })
		if len(selected) == 0 {
			continue
		}
		exposed, err := h.onlyByDefault(rule, selected)
		if err != nil {
			return nil, fmt.Errorf("list the routes of table %d: %w", rule.Table, err)
		}
		if len(exposed) > 0 {
			found = append(found, DefaultRule{rule.Priority, rule.Table, exposed, mainFirstCommand(rule, family == netlink.FAMILY_V6)})
		}
	}
	return found, nil
}

// destinationsOf returns the parts of the prefixes that a rule may select. "not" inverts the result of all selectors
// together (fib_rule_match in net/core/fib_rules.c).
func destinationsOf(rule netlink.Rule, prefixes []netip.Prefix) []netip.Prefix {
	if rule.Dst == nil {
		return slices.Clone(prefixes)
	}
	to := []netip.Prefix{prefixOf(rule.Dst, rule.Family)}
	switch {
	case !rule.Invert:
		return cidr.Intersect(prefixes, to)
	case hasOtherSelectors(rule): // a packet that fails another selector matches, whatever its destination
		return slices.Clone(prefixes)
	}
	return cidr.Difference(prefixes, to)
}

// mainPrecedes reports whether the packets for p that rule selects are all routed by the main table first, because an
// earlier rule looks that table up. The earlier rule does not count if a goto can skip it, or if it suppresses the route for p.
func mainPrecedes(earlier []netlink.Rule, rule netlink.Rule, p netip.Prefix) bool {
	return slices.ContainsFunc(earlier, func(main netlink.Rule) bool {
		if main.Table != unix.RT_TABLE_MAIN || main.Invert {
			return false
		}
		selectsPrefix := main.Dst == nil || cidr.Covers(prefixOf(main.Dst, main.Family), p)
		sameSelectors := !rule.Invert && reflect.DeepEqual(otherSelectors(main), otherSelectors(rule))
		selectsPackets := sameSelectors || !hasOtherSelectors(main)
		suppressed := p.Bits() <= main.SuppressPrefixlen
		skipped := slices.ContainsFunc(earlier, func(r netlink.Rule) bool { return r.Priority <= main.Priority && r.Goto > main.Priority })
		return selectsPrefix && selectsPackets && !suppressed && !skipped
	})
}

// otherSelectors returns a rule with only its selectors other than the destination, such as source, mark and interface.
// It clears the position, the destination, the inversion and the lookup, so that two rules can be compared.
func otherSelectors(r netlink.Rule) netlink.Rule {
	r.Priority, r.Family, r.Protocol = 0, 0, 0
	r.Dst, r.Invert = nil, false
	r.Table, r.SuppressPrefixlen = 0, 0
	return r
}

func hasOtherSelectors(r netlink.Rule) bool {
	return !reflect.DeepEqual(otherSelectors(r), otherSelectors(*netlink.NewRule()))
}

// onlyByDefault returns the prefixes of which at least a part has only a default route in the table of a rule.
func (h *Host) onlyByDefault(rule netlink.Rule, prefixes []netip.Prefix) ([]netip.Prefix, error) {
	routes, err := retry(func() ([]netlink.Route, error) {
		return h.nl.RouteListFiltered(rule.Family, &netlink.Route{Table: rule.Table}, netlink.RT_FILTER_TABLE)
	})
	if err != nil && !errors.Is(err, unix.ENOENT) { // the table has no route yet
		return nil, err
	}
	var defaults, specific []netip.Prefix
	for _, r := range routes {
		switch to := prefixOf(r.Dst, rule.Family); {
		case to.Bits() >= minSpecificBits: // a shorter prefix, such as 0.0.0.0/1, counts as a default route
			specific = append(specific, to)
		// A default route is harmless if it refuses packets, if the rule suppresses it, or if it leads into the overlay.
		case r.Type == unix.RTN_UNICAST && to.Bits() > rule.SuppressPrefixlen && !h.leadsToOverlay(r):
			defaults = append(defaults, to)
		}
	}
	// A prefix is safe if no default route overlaps it, or if the routes within the prefix cover all of it.
	// A shorter route does not count, because a summary on an uplink is not meant for a prefix of another site.
	isSafe := func(p netip.Prefix) bool {
		if !slices.ContainsFunc(defaults, p.Overlaps) {
			return true
		}
		within := slices.DeleteFunc(slices.Clone(specific), func(q netip.Prefix) bool { return !cidr.Covers(p, q) })
		return len(cidr.Subtract(p, within)) == 0
	}
	return slices.DeleteFunc(slices.Clone(prefixes), isSafe), nil
}

func (h *Host) leadsToOverlay(r netlink.Route) bool {
	link, err := h.nl.LinkByIndex(r.LinkIndex) // a multipath route has no index
	return err == nil && link.Attrs().Name == h.cfg.Link
}
