package hostnet

import (
	"errors"
	"fmt"
	"net"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// maxDescribed bounds the text of the routes: a router may have a million.
const maxDescribed = 4 << 20

// Describe lists the host's addresses, routes and rules as text for a bug report. It implements core.DescribeHost.
func Describe() (map[string]string, error) {
	var errs [4]error
	parts := make(map[string]string)
	parts["addresses"], errs[0] = describeAddresses()
	parts["routes"], errs[1] = describeRoutes()
	parts["rules"], errs[2] = describeRules(netlink.FAMILY_V4)
	parts["rules6"], errs[3] = describeRules(netlink.FAMILY_V6)
	return parts, errors.Join(errs[:]...)
}

func describeAddresses() (string, error) {
	links, err := net.Interfaces()
	var b strings.Builder
	for _, l := range links {
		addrs, _ := l.Addrs() // the interface may be gone
		fmt.Fprintf(&b, "%d: %s <%v> mtu %d %v\n", l.Index, l.Name, l.Flags, l.MTU, addrs)
	}
	return b.String(), err
}

func describeRoutes() (string, error) {
	var b strings.Builder
	allTables := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
	err := netlink.RouteListFilteredIter(netlink.FAMILY_ALL, allTables, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
		fmt.Fprintf(&b, "%v type %d proto %d metric %d\n", r, r.Type, int(r.Protocol), r.Priority)
		return b.Len() < maxDescribed
	})
	if b.Len() >= maxDescribed {
		b.WriteString("[cut off]\n")
	}
	return b.String(), err
}

func describeRules(family int) (string, error) {
	list, err := netlink.RuleList(family)
	var b strings.Builder
	for _, r := range list {
		fmt.Fprintf(&b, "%v iif %q oif %q fwmark %#x not %v\n", r, r.IifName, r.OifName, r.Mark, r.Invert)
	}
	return b.String(), err
}
