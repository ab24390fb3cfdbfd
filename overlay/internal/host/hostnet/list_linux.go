package hostnet

import (
	"errors"
	"fmt"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// interiorProtocols are the protocols (rtm_protocol) whose routes are always read: the kernel, operators and scripts,
// DHCP, router advertisements, keepalived, the interior routing protocols, and the static routes of FRRouting (196),
// which VyOS uses. For the routes of other routing daemons, see Host.SetScope.
var interiorProtocols = []int{
	unix.RTPROT_KERNEL, unix.RTPROT_BOOT, unix.RTPROT_STATIC, unix.RTPROT_RA, unix.RTPROT_DHCP,
	unix.RTPROT_KEEPALIVED, unix.RTPROT_ISIS, unix.RTPROT_OSPF, unix.RTPROT_RIP, 196,
}

// listMarked returns the routes of the main table with RouteProtocol.
func listMarked(family int) ([]netlink.Route, error) { return listTable(family, unix.RT_TABLE_MAIN) }

// listTable returns the routes with RouteProtocol in a table. The kernel filters out the other routes, which costs it
// 50 ns for each route, and this process nothing. Kernels before 4.20 send all routes, and the netlink library filters them.
func listTable(family, table int) ([]netlink.Route, error) {
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	defer nl.Close()
	// The kernel applies the filter only with strict checking. rtnetlink(7) does not mention this; see
	// ip_valid_fib_dump_req in net/ipv4/fib_frontend.c. If the option fails, the library filters instead.
	_ = nl.SetStrictCheck(true)
	filter := &netlink.Route{Table: table, Protocol: RouteProtocol}
	routes, err := retry(func() ([]netlink.Route, error) {
		return nl.RouteListFiltered(family, filter, netlink.RT_FILTER_TABLE|netlink.RT_FILTER_PROTOCOL)
	})
	if err != nil && !errors.Is(err, unix.ENOENT) { // the table has no route yet
		return nil, fmt.Errorf("list routes: %w", err)
	}
	return routes, nil
}

// dumpTries is how often a netlink dump is tried if it fails with a transient error. The pause between the tries
// starts at dumpPause and doubles, so that all tries together take half a second.
const (
	dumpTries = 10
	dumpPause = time.Millisecond
)

// retry repeats a netlink dump that a change interrupted, or for which the kernel had no room.
// While interfaces keep coming and going, every dump is interrupted. retry then returns the last dump without an error.
// That dump may be inconsistent, but the notification of the next change triggers a new dump.
func retry[T any](list func() (T, error)) (T, error) {
	pause := dumpPause
	for try := 1; ; try++ {
		result, err := list()
		interrupted := errors.Is(err, netlink.ErrDumpInterrupted)
		switch {
		case !interrupted && !transient(err):
			return result, err
		case try == dumpTries && interrupted:
			return result, nil
		case try == dumpTries:
			return result, err
		}
		time.Sleep(pause)
		pause *= 2
	}
}

// transient reports whether a netlink request may succeed if it is made again:
// the kernel lacked memory or room in a buffer, or was busy.
func transient(err error) bool {
	return errors.Is(err, unix.ENOBUFS) || errors.Is(err, unix.ENOMEM) || errors.Is(err, unix.EINTR) ||
		errors.Is(err, unix.EAGAIN) || errors.Is(err, unix.EBUSY)
}

// rules lists the routing rules of a family. The error matches errors.ErrUnsupported if the kernel lacks
// policy routing or the family.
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
