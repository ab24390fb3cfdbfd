package hostnet

import (
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"log/slog"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// guardMetrics is the lowest metric of a guard route. It is above the metrics that are used for real
// routes.
const guardMetrics = 1 << 30

// Guard keeps packets for prefixes of the mesh from following a default route
// when there is no other route for them: each prefix has a route of the last
// resort that makes it unreachable. It stands while the overlay interface is
// away, so also after a crash; the next run takes it over.
//
// Guards are known by protocol, type and a metric that belongs to the name of
// the overlay interface, so that gateways on one host do not touch each other's,
// and need no journal. They go with the kernel that has them.
type Guard struct {
	metric int
	log    *slog.Logger
}

// NewGuard returns the guard that belongs to an overlay interface. It changes
// nothing yet.
func NewGuard(link string, log *slog.Logger) *Guard {
	sum := fnv.New32a()
	_, _ = sum.Write([]byte(link)) // never fails
	return &Guard{metric: guardMetrics + int(sum.Sum32()&0xffffff), log: log}
}

// isGuard reports whether a route is a guard, of whichever gateway.
func isGuard(r netlink.Route) bool {
	return r.Protocol == RouteProtocol && r.Type == unix.RTN_UNREACHABLE && r.Priority >= guardMetrics
}

// Set guards these prefixes and no others. It goes on after errors.
func (g *Guard) Set(want []netip.Prefix) error {
	missing := make(map[netip.Prefix]bool, len(want))
	for _, p := range want {
		missing[p] = true
	}
	nl, err := netlink.NewHandle(unix.NETLINK_ROUTE)
	if err != nil {
		return fmt.Errorf("guard routes: %w", err)
	}
	defer nl.Close()
	var errs []error
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		have, err := listRoutes(family, RouteProtocol)
		if err != nil {
			return fmt.Errorf("guard routes: %w", err)
		}
		for _, r := range have {
			p := prefixOf(r.Dst, family)
			switch {
			case !isGuard(r) || r.Priority != g.metric:
			case missing[p]:
				delete(missing, p)
			default:
				if err := nl.RouteDel(&r); err != nil && !errors.Is(err, unix.ESRCH) {
					errs = append(errs, fmt.Errorf("no longer guard %v: %w", p, err))
				}
				g.log.Debug("prefix no longer guarded", "route", p)
			}
		}
	}
	for _, p := range want {
		if !missing[p] {
			continue
		}
		r := &netlink.Route{Dst: ipNet(p), Protocol: RouteProtocol, Priority: g.metric, Table: unix.RT_TABLE_MAIN, Type: unix.RTN_UNREACHABLE}
		if err := nl.RouteAdd(r); err != nil && !errors.Is(err, fs.ErrExist) {
			errs = append(errs, fmt.Errorf("guard %v: %w", p, err))
			continue
		}
		g.log.Debug("prefix guarded", "route", p)
	}
	return errors.Join(errs...)
}
