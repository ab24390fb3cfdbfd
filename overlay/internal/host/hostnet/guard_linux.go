package hostnet

import (
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"log/slog"
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// The metric of a guard route is guardMetric plus a 24-bit hash of the overlay interface's name.
// FRRouting takes the upper 8 bits of a kernel route's metric as its administrative distance. With a distance below 255,
// a guard route could keep FRRouting from installing a route of its own for the same prefix.
const (
	guardMetric    uint32 = 255 << 24
	minGuardMetric        = 1 << 30   // the lowest metric of any guard route that an earlier run may have left
	guardHashMask         = 1<<24 - 1 // the bits of the metric that hold the hash
)

// Guard keeps packets for prefixes of the mesh from following a default route when they have no other route.
// It gives each prefix an unreachable route of last resort. These guard routes stay while the overlay interface
// is missing, and so also after a crash; the next run adopts them.
//
// A guard route is recognised by its protocol, its type and its metric. The metric depends on the name of the
// overlay interface, so that gateways on one host do not touch each other's guard routes.
// Guard routes need no journal, and a reboot removes them.
type Guard struct {
	nameHash uint32                                    // the hash of the overlay interface's name
	marked   func(family int) ([]netlink.Route, error) // lists the routes of the main table with RouteProtocol
	log      *slog.Logger
}

// NewGuard returns the guard that belongs to an overlay interface. It changes
// nothing yet.
func NewGuard(link string, log *slog.Logger) *Guard {
	sum := fnv.New32a()
	_, _ = sum.Write([]byte(link)) // never fails
	return &Guard{nameHash: sum.Sum32() & guardHashMask, marked: listMarked, log: log}
}

// Guard is NewGuard for the interface of h. Use it only while h is open.
func (h *Host) Guard() *Guard {
	g := NewGuard(h.cfg.Link, h.log)
	g.marked = h.routes.marked
	return g
}

// isGuard reports whether a route is a guard, of whichever gateway.
func isGuard(r netlink.Route) bool {
	return r.Protocol == RouteProtocol && r.Type == unix.RTN_UNREACHABLE && uint32(r.Priority) >= minGuardMetric
}

// Set guards these prefixes and no others. It adds before it deletes, so that nothing leaks in between, and goes on
// after errors.
func (g *Guard) Set(want []netip.Prefix) error {
	missing := make(map[netip.Prefix]bool, len(want))
	for _, p := range want {
		missing[p] = true
	}
	var stale []netlink.Route
	for _, family := range families {
		have, err := g.marked(family)
		if err != nil {
			return fmt.Errorf("guard routes: %w", err)
		}
		for _, r := range have {
			switch p, metric := prefixOf(r.Dst, family), uint32(r.Priority); {
			case !isGuard(r) || metric&guardHashMask != g.nameHash: // the route is not a guard route of this gateway
			case missing[p] && metric == guardMetric|g.nameHash:
				delete(missing, p)
			default: // the prefix is not wanted, or the metric is that of an older release
				stale = append(stale, r)
			}
		}
	}
	errs := []error{g.Add(slices.Collect(maps.Keys(missing)))}
	for _, r := range stale {
		p := prefixOf(r.Dst, r.Family)
		if err := changeGuard(unix.RTM_DELROUTE, 0, p, uint32(r.Priority)); err != nil && !errors.Is(err, unix.ESRCH) {
			errs = append(errs, fmt.Errorf("no longer guard %v: %w", p, err))
		}
		g.log.Debug("prefix no longer guarded", "route", p)
	}
	return errors.Join(errs...)
}

// Prefixes returns the guarded prefixes.
func (g *Guard) Prefixes() (guarded []netip.Prefix, _ error) {
	for _, family := range families {
		have, err := g.marked(family)
		if err != nil {
			return nil, fmt.Errorf("guard routes: %w", err)
		}
		for _, r := range have {
			if isGuard(r) && uint32(r.Priority)&guardHashMask == g.nameHash {
				guarded = append(guarded, prefixOf(r.Dst, family))
			}
		}
	}
	return guarded, nil
}

// Add guards these prefixes too, and goes on after errors.
func (g *Guard) Add(prefixes []netip.Prefix) error {
	var errs []error
	for _, p := range prefixes {
		err := changeGuard(unix.RTM_NEWROUTE, unix.NLM_F_CREATE|unix.NLM_F_EXCL, p, guardMetric|g.nameHash)
		if err != nil && !errors.Is(err, fs.ErrExist) {
			errs = append(errs, fmt.Errorf("guard %v: %w", p, err))
			continue
		}
		g.log.Debug("prefix guarded", "route", p)
	}
	return errors.Join(errs...)
}

// changeGuard adds or deletes a guard route. It encodes the request itself, because on 32-bit platforms the netlink
// library drops a metric that is too large for an int.
func changeGuard(operation, flags int, p netip.Prefix, metric uint32) error {
	request := nl.NewNetlinkRequest(operation, flags|unix.NLM_F_ACK)
	request.AddData(&nl.RtMsg{RtMsg: unix.RtMsg{
		Family: uint8(familyOf(p.Addr())), Dst_len: uint8(p.Bits()), Table: unix.RT_TABLE_MAIN, Protocol: RouteProtocol, Type: unix.RTN_UNREACHABLE,
	}})
	request.AddData(nl.NewRtAttr(unix.RTA_DST, p.Masked().Addr().AsSlice()))
	request.AddData(nl.NewRtAttr(unix.RTA_PRIORITY, nl.Uint32Attr(metric)))
	_, err := request.Execute(unix.NETLINK_ROUTE, 0)
	return err
}
