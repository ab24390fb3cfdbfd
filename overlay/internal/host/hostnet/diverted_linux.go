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

// Diverted asks the kernel where it sends packets to what the overlay interface has routes for: those
// of the LANs with these prefixes, of the containers and virtual machines of this host, and its own.
// It returns what takes them away from the overlay, for each family the first rule; the fix comes
// before all others. marks returns the bits of the marks that packets can have, and is asked only if
// there are rules about some. Nothing is changed; the errors are those of netlink.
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
		rules = slices.DeleteFunc(rules, func(r netlink.Rule) bool {
			return !isForeign(r) || !r.Invert && r.Mark != 0 && r.Mark&^marks() != 0
		})
		if len(rules) == 0 {
			continue
		}
		q := question{nl: nl, link: link}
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

// isForeign reports whether a rule is none of those that the kernel makes.
func isForeign(r netlink.Rule) bool {
	return r.Table != unix.RT_TABLE_LOCAL && r.Table != unix.RT_TABLE_MAIN && r.Table != unix.RT_TABLE_DEFAULT
}

// question is what we ask the kernel about one family.
type question struct {
	nl    *netlink.Handle
	link  string
	names map[int]string // of interfaces
}

// sender is a source whose packets may enter the overlay.
type sender struct {
	in     int        // interface by which they come; 0: from this host
	source netip.Addr // not valid: the kernel chooses
}

func (q *question) diverted(family int, rules []netlink.Rule, lans []netip.Prefix) (*Diversion, error) {
	senders, err := q.senders(family, lans)
	if err != nil {
		return nil, err
	}
	routes, err := listMarked(family)
	if err != nil {
		return nil, err
	}
	routes = slices.DeleteFunc(routes, func(r netlink.Route) bool { return q.names[r.LinkIndex] != q.link })
	for _, rule := range rules { // in the order in which the kernel asks them
		for _, s := range senders {
			for _, r := range routes {
				to := prefixOf(r.Dst, family)
				if out, diverted := q.ask(rule, s, inside(to)); diverted {
					return diversion(rule, to, out), nil
				}
			}
		}
	}
	return nil, nil
}

// senders are one host of each LAN and of each network of containers, and this host.
func (q *question) senders(family int, lans []netip.Prefix) ([]sender, error) {
	links, err := retry(q.nl.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list interfaces: %w", err)
	}
	q.names = make(map[int]string, len(links))
	var kinds []kind
	for _, l := range links {
		q.names[l.Attrs().Index] = l.Attrs().Name
		kinds = append(kinds, kind{name: l.Type(), index: l.Attrs().Index, master: l.Attrs().MasterIndex})
	}
	guests := make(map[int]bool)
	for i, reach := range reachesOf(kinds) {
		guests[kinds[i].index] = reach == ReachInside
	}
	addrs, err := retry(func() ([]netlink.Addr, error) { return q.nl.AddrList(nil, family) })
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}
	var all []sender
	for _, a := range addrs {
		source, ok := neighbour(prefixOf(a.IPNet, family))
		if ok && q.names[a.LinkIndex] != q.link && !source.IsLinkLocalUnicast() &&
			(guests[a.LinkIndex] || slices.ContainsFunc(lans, func(p netip.Prefix) bool { return p.Contains(source) })) {
			all = append(all, sender{a.LinkIndex, source})
		}
	}
	return append(all, sender{}), nil
}

// inside returns an address in there, if possible not the number of the network.
func inside(p netip.Prefix) netip.Addr {
	if next := p.Addr().Next(); p.Contains(next) {
		return next
	}
	return p.Addr()
}

// ask reports whether a rule takes the packets of a sender away from the overlay, and
// the interface that they leave by; "" if they are refused.
func (q *question) ask(rule netlink.Rule, from sender, to netip.Addr) (out string, diverted bool) {
	if !q.concerns(rule, from, to) {
		return "", false
	}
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
		return "", false // a route of the main table is not about policy
	}
	out = q.names[routes[0].LinkIndex]
	return out, out != q.link && out != "lo" // lo: to a proxy of this host
}

// concerns reports whether a rule is about such packets, once they have its mark.
func (q *question) concerns(r netlink.Rule, from sender, to netip.Addr) bool {
	in := q.names[from.in]
	if from.in == 0 {
		in = "lo" // as rules call this host
	}
	source := r.Src == nil || from.source.IsValid() && contains(r.Src, from.source)
	unmarked := r.Mark != 0 && r.Invert
	return ((r.IifName == "" || r.IifName == in) && source && contains(r.Dst, to) && !unmarked) != r.Invert
}

// refusals are what the kernel answers where a rule or a route refuses packets:
// blackhole, unreachable (a rule, a route) and prohibit (fib4_rule_action in
// net/ipv4/fib_rules.c). It answers the same for a source that it would not accept.
var refusals = []error{unix.EINVAL, unix.ENETUNREACH, unix.EHOSTUNREACH, unix.EACCES}

func (q *question) refuses(rule netlink.Rule, to netip.Addr, answer error) bool {
	switch {
	case !slices.ContainsFunc(refusals, func(e error) bool { return errors.Is(answer, e) }):
		return false
	case leadsNowhere(rule):
		return rule.Protocol != unix.RTPROT_KERNEL // which has one for VRFs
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
			best, refused = p.Bits(), slices.Contains([]int{unix.RTN_BLACKHOLE, unix.RTN_UNREACHABLE, unix.RTN_PROHIBIT}, r.Type)
		}
	}
	return refused
}

// leadsNowhere reports whether a rule refuses packets itself. The library does not tell
// its kind, but only such a rule has no table.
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

func contains(n *net.IPNet, a netip.Addr) bool { return n == nil || n.Contains(a.AsSlice()) }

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
