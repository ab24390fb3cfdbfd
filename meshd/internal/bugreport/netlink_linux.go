package bugreport

import (
	"fmt"
	"net"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// withoutIP reads the parts of a report from the kernel where iproute2 is not installed, as in the container image.
var withoutIP = map[string]func() (string, error){
	"addresses.txt": addresses,
	"routes.txt":    routes,
	"rules.txt":     func() (string, error) { return rules(netlink.FAMILY_V4) },
	"rules6.txt":    func() (string, error) { return rules(netlink.FAMILY_V6) },
}

func addresses() (string, error) {
	links, err := net.Interfaces()
	var b strings.Builder
	for _, l := range links {
		addrs, _ := l.Addrs() // the interface may be gone
		fmt.Fprintf(&b, "%d: %s <%v> mtu %d %v\n", l.Index, l.Name, l.Flags, l.MTU, addrs)
	}
	return b.String(), err
}

func routes() (string, error) {
	var b strings.Builder
	allTables := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
	err := netlink.RouteListFilteredIter(netlink.FAMILY_ALL, allTables, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
		fmt.Fprintf(&b, "%v type %d proto %d metric %d\n", r, r.Type, int(r.Protocol), r.Priority)
		return b.Len() < maxText
	})
	if b.Len() >= maxText {
		b.WriteString(cutOff)
	}
	return b.String(), err
}

func rules(family int) (string, error) {
	list, err := netlink.RuleList(family)
	var b strings.Builder
	for _, r := range list {
		fmt.Fprintf(&b, "%v iif %q oif %q fwmark %#x not %v\n", r, r.IifName, r.OifName, r.Mark, r.Invert)
	}
	return b.String(), err
}
