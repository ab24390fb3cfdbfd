package hostnet

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Diverted finds the policy routing rules that take packets away from the routes through the overlay interface link.
// Those routes are in the main table, so an earlier rule, such as that of a VPN client, can send the packets elsewhere.
//
// For each foreign rule, Diverted asks the kernel how it would route a packet that matches the rule. It tries a sample
// host of each LAN within the prefixes lans, a sample container or virtual machine of this host, and this host itself.
//
// Diverted returns only the first such rule of each family, because the fix for that rule precedes all later rules.
// marks returns the bits that a packet's fwmark can have on this host. It is called only if a rule matches on a mark.
// Diverted changes nothing, and its errors are those of netlink.
func Diverted(link string, lans []netip.Prefix, marks func() uint32) ([]*Diversion, error) {
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("policy routing: %w", err)
	}
	defer nl.Close()
	var found []*Diversion
	marks = sync.OnceValue(marks)
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		rules, err := retry(func() ([]netlink.Rule, error) { return nl.RuleList(family) })
		if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT) {
			continue // the kernel has no policy routing, or not this family
		}
		if err != nil {
			return found, fmt.Errorf("policy routing: list rules: %w", err)
		}
		// Keep only the foreign rules that some packet can match.
		rules = slices.DeleteFunc(rules, func(r netlink.Rule) bool {
			if !isForeign(r) {
				return true
			}
			needsMark := !r.Invert && r.Mark != 0
			return needsMark && r.Mark&^marks() != 0 // no packet can have that mark
		})
		if len(rules) == 0 {
			continue
		}
		q := routeProbe{nl: nl, link: link}
		d, err := q.diverted(family, rules, lans)
		if err != nil {
			return found, fmt.Errorf("policy routing: %w", err)
		}
		if d != nil {
			found = append(found, d)
		}
	}
	return found, nil
}

// isForeign reports whether a rule does anything but look up one of the kernel's tables local, main and default.
// The rules of UplinkGuard do not count, because they change no route of a running gateway.
func isForeign(r netlink.Rule) bool {
	return r.Table != unix.RT_TABLE_LOCAL && r.Table != unix.RT_TABLE_MAIN && r.Table != unix.RT_TABLE_DEFAULT && !isUplinkGuard(r)
}

// routeProbe asks the kernel for route lookups on behalf of different senders, as `ip route get` does.
type routeProbe struct {
	nl    *netlink.Handle
	link  string         // the overlay interface
	names map[int]string // the interface names by index; set by senders
}

// sender is a source whose packets may enter the overlay. The zero value is this host.
type sender struct {
	in     int        // the index of the incoming interface; 0 for this host
	source netip.Addr // the zero value lets the kernel choose
}

// diverted tries each rule with each sender and each route of the overlay. It returns the first diversion, or nil.
func (q *routeProbe) diverted(family int, rules []netlink.Rule, lans []netip.Prefix) (*Diversion, error) {
	senders, err := q.senders(family, lans)
	if err != nil {
		return nil, err
	}
	routes, err := listMarked(family)
	if err != nil {
		return nil, err
	}
	// Of the routes with RouteProtocol, keep those through this gateway's overlay interface.
	routes = slices.DeleteFunc(routes, func(r netlink.Route) bool { return q.names[r.LinkIndex] != q.link })
	for _, rule := range rules { // in the order in which the kernel asks them
		for _, s := range senders {
			for _, r := range routes {
				to := prefixOf(r.Dst, family)
				if out, diverted := q.lookup(rule, s, sampleAddress(to)); diverted {
					return diversion(rule, to, out), nil
				}
			}
		}
	}
	return nil, nil
}

// senders returns one sample host of each LAN and of each container network, and then this host. It also fills q.names.
func (q *routeProbe) senders(family int, lans []netip.Prefix) ([]sender, error) {
	links, err := retry(q.nl.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	q.names = make(map[int]string, len(links))
	var kinds []kind
	for _, l := range links {
		q.names[l.Attrs().Index] = l.Attrs().Name
		kinds = append(kinds, kind{linkType: l.Type(), index: l.Attrs().Index, master: l.Attrs().MasterIndex})
	}
	isInside := make(map[int]bool) // by interface index: the interface leads to containers or virtual machines
	for i, reach := range reachesOf(kinds) {
		isInside[kinds[i].index] = reach == ReachInside
	}
	addrs, err := retry(func() ([]netlink.Addr, error) { return q.nl.AddrList(nil, family) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	var all []sender
	for _, a := range addrs {
		source, ok := otherHostInSubnet(prefixOf(a.IPNet, family))
		if !ok || q.names[a.LinkIndex] == q.link || source.IsLinkLocalUnicast() {
			continue
		}
		inLAN := slices.ContainsFunc(lans, func(p netip.Prefix) bool { return p.Contains(source) })
		if isInside[a.LinkIndex] || inLAN {
			all = append(all, sender{a.LinkIndex, source})
		}
	}
	return append(all, sender{}), nil
}

// sampleAddress returns an address of p, if possible not the network address.
func sampleAddress(p netip.Prefix) netip.Addr {
	if next := p.Addr().Next(); p.Contains(next) {
		return next
	}
	return p.Addr()
}

// lookup reports whether a rule takes the packets of a sender away from the overlay. If so, out is
// the outgoing interface, or "" if the packets are refused.
func (q *routeProbe) lookup(rule netlink.Rule, from sender, to netip.Addr) (out string, diverted bool) {
	if !q.matches(rule, from, to) {
		return "", false
	}
	// The sample packet gets the mark and the user ID that the rule asks for.
	options := &netlink.RouteGetOptions{IifIndex: from.in, SrcAddr: from.source.AsSlice()}
	if !rule.Invert {
		options.Mark = rule.Mark
	}
	if rule.UIDRange != nil && from.in == 0 {
		options.UID = &rule.UIDRange.Start
	}
	routes, err := q.nl.RouteGetWithOptions(to.AsSlice(), options)
	if err != nil {
		return "", q.refuses(rule, to, err)
	}
	if len(routes) == 0 || routes[0].Table != rule.Table {
		return "", false // this rule has not selected the route
	}
	out = q.names[routes[0].LinkIndex]
	return out, out != q.link && out != "lo" // a route to lo leads to a proxy on this host
}

// matches reports whether a rule selects the packets from a sender to an address. It assumes the mark that makes the rule
// match: the packets carry the rule's fwmark, but for an inverted rule they carry no mark.
func (q *routeProbe) matches(r netlink.Rule, from sender, to netip.Addr) bool {
	in := q.names[from.in]
	if from.in == 0 {
		in = "lo" // in a rule, "iif lo" selects the packets of this host
	}
	interfaceMatches := r.IifName == "" || r.IifName == in
	sourceMatches := r.Src == nil || (from.source.IsValid() && contains(r.Src, from.source))
	markMatches := r.Mark == 0 || !r.Invert
	allMatch := interfaceMatches && sourceMatches && contains(r.Dst, to) && markMatches
	return allMatch != r.Invert
}

// refusals are what the kernel answers where a rule or a route refuses packets:
// blackhole, unreachable (a rule, a route) and prohibit (fib4_rule_action in
// net/ipv4/fib_rules.c). It answers the same for a source that it would not accept.
var refusals = []error{unix.EINVAL, unix.ENETUNREACH, unix.EHOSTUNREACH, unix.EACCES}

// refuses reports whether rule has caused the error of a route lookup. The rule may refuse packets itself, or the
// longest matching route in its table may refuse them.
func (q *routeProbe) refuses(rule netlink.Rule, to netip.Addr, answer error) bool {
	switch {
	case !slices.ContainsFunc(refusals, func(e error) bool { return errors.Is(answer, e) }):
		return false
	case leadsNowhere(rule):
		return rule.Protocol != unix.RTPROT_KERNEL // the kernel's own rule for VRFs has no table either
	}
	family := netlink.FAMILY_V4
	if to.Is6() {
		family = netlink.FAMILY_V6
	}
	routes, err := retry(func() ([]netlink.Route, error) {
		return q.nl.RouteListFiltered(family, &netlink.Route{Table: rule.Table}, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return false
	}
	best, refused := -1, false
	for _, r := range routes {
		if p := prefixOf(r.Dst, family); p.Contains(to) && p.Bits() > best {
			best = p.Bits()
			refused = slices.Contains([]int{unix.RTN_BLACKHOLE, unix.RTN_UNREACHABLE, unix.RTN_PROHIBIT}, r.Type)
		}
	}
	return refused
}

// leadsNowhere reports whether a rule refuses packets itself. The netlink library does not report a rule's action,
// but only such a rule has neither a table nor a goto.
func leadsNowhere(r netlink.Rule) bool { return r.Table == 0 && r.Goto < 0 }

func diversion(r netlink.Rule, to netip.Prefix, out string) *Diversion {
	return &Diversion{Rule: ruleText(r), Prefix: to, Interface: out, Fix: mainFirstCommand(r, to.Addr().Is6())}
}

// mainFirstCommand returns the command that puts the specific routes of the main table before a rule.
func mainFirstCommand(r netlink.Rule, ipv6 bool) string {
	command := "ip"
	if ipv6 {
		command = "ip -6"
	}
	return fmt.Sprintf("%s rule add priority %d lookup main suppress_prefixlength 0", command, max(r.Priority-1, 0))
}

// contains reports whether the address selector n matches a. A nil selector matches all addresses.
func contains(n *net.IPNet, a netip.Addr) bool { return n == nil || n.Contains(a.AsSlice()) }

// ruleText formats a rule like a line of `ip rule`.
func ruleText(r netlink.Rule) string {
	text := fmt.Sprintf("%d:", r.Priority)
	if r.Invert {
		text += " not"
	}
	if r.Src != nil {
		text += fmt.Sprintf(" from %v", r.Src)
	} else {
		text += " from all"
	}
	if r.Dst != nil {
		text += fmt.Sprintf(" to %v", r.Dst)
	}
	if r.Mark != 0 {
		text += fmt.Sprintf(" fwmark %#x", r.Mark)
		if r.Mask != nil && *r.Mask != ^uint32(0) {
			text += fmt.Sprintf("/%#x", *r.Mask)
		}
	}
	if r.IifName != "" {
		text += " iif " + r.IifName
	}
	if r.UIDRange != nil {
		text += fmt.Sprintf(" uidrange %d-%d", r.UIDRange.Start, r.UIDRange.End)
	}
	if leadsNowhere(r) {
		return text
	}
	return fmt.Sprintf("%s lookup %d", text, r.Table)
}
