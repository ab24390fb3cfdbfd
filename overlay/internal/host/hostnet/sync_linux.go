package hostnet

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/netip"
	"reflect"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// syncOrder says whether syncRoutes removes the stale routes before or after it adds the missing routes.
type syncOrder int

const (
	removeFirst syncOrder = iota
	addFirst              // no packet falls through to the next routing table in between
)

// prefixMetric identifies a route within a table.
type prefixMetric struct {
	prefix netip.Prefix
	metric int
}

func prefixMetricOf(r netlink.Route) prefixMetric {
	return prefixMetric{prefixOf(r.Dst, r.Family), r.Priority}
}

// syncRoutes changes the kernel's routes from have to want. All routes of have must be ours, because syncRoutes deletes
// those that are not wanted. It continues after errors, and returns the prefixes that it could not install.
func (h *Host) syncRoutes(have, want []netlink.Route, order syncOrder) (failed []netip.Prefix, _ error) {
	// installed has a key for each wanted route. Its value is the first route of have with that key, or nil.
	installed := make(map[prefixMetric][]netlink.Route, len(want))
	for _, r := range want {
		installed[prefixMetricOf(r)] = nil
	}
	var stale []netlink.Route
	for _, r := range have {
		key := prefixMetricOf(r)
		if found, wanted := installed[key]; wanted && len(found) == 0 {
			installed[key] = []netlink.Route{r}
		} else {
			stale = append(stale, r)
		}
	}
	var errs []error
	if order == removeFirst {
		errs = append(errs, h.deleteRoutes(stale...))
	}
	for _, r := range want {
		key := prefixMetricOf(r)
		if err := h.ensureRoute(installed[key], r); err != nil {
			failed = append(failed, key.prefix)
			errs = append(errs, err)
		}
	}
	if order == addFirst {
		errs = append(errs, h.deleteRoutes(stale...))
	}
	return failed, errors.Join(errs...)
}

// ensureRoute installs a route; have are our routes with the same prefix and metric. A changed route is replaced in
// one step, so that no packet goes elsewhere. A new route never replaces a route of another program in the main table.
func (h *Host) ensureRoute(have []netlink.Route, want netlink.Route) error {
	if len(have) == 1 && sameRoute(have[0], want) {
		return nil
	}
	if len(have) > 0 {
		if err := h.nl.RouteReplace(&want); err != nil {
			return routeError("change", want, err)
		}
		h.logRoute("route changed", want)
		return nil
	}
	add := h.nl.RouteAdd
	if want.Table != unix.RT_TABLE_MAIN { // the whole table is ours
		add = h.nl.RouteReplace
	}
	if err := add(&want); err != nil {
		return routeError("add", want, err)
	}
	h.logRoute("route added", want)
	return nil
}

// sameRoute compares the attributes that we set, apart from prefix and metric. It ignores the interface if want has none,
// because the kernel lists the loopback interface for an IPv6 route that was added without an interface.
func sameRoute(have, want netlink.Route) bool {
	return (want.LinkIndex == 0 || have.LinkIndex == want.LinkIndex) &&
		have.Src.Equal(want.Src) && have.Gw.Equal(want.Gw) &&
		have.MTU == want.MTU && have.Type == want.Type && have.Scope == want.Scope &&
		have.Via == nil && len(have.MultiPath) == 0
}

// deleteRoutes continues after errors. A route that is already gone counts as deleted.
func (h *Host) deleteRoutes(routes ...netlink.Route) error {
	var errs []error
	for _, r := range routes {
		if err := h.nl.RouteDel(&r); err != nil && !errors.Is(err, unix.ESRCH) {
			errs = append(errs, routeError("remove", r, err))
			continue
		}
		h.logRoute("route removed", r)
	}
	return errors.Join(errs...)
}

// logRoute logs a change of the main table at level Info, and a change of our own tables at level Debug.
func (h *Host) logRoute(message string, r netlink.Route) {
	attrs := []slog.Attr{slog.Any("route", prefixOf(r.Dst, r.Family))}
	if r.Src != nil {
		attrs = append(attrs, slog.Any("source", addrOf(r.Src)))
	}
	if r.MTU != 0 {
		attrs = append(attrs, slog.Int("mtu", r.MTU))
	}
	if r.Gw != nil {
		attrs = append(attrs, slog.Any("via", addrOf(r.Gw)))
	}
	level := slog.LevelInfo
	if r.Table != unix.RT_TABLE_MAIN {
		level = slog.LevelDebug
		attrs = append(attrs, slog.Int("table", r.Table))
	}
	h.log.LogAttrs(context.Background(), level, message, attrs...) //nolint:sloglint // every caller passes a constant message
}

// routeError describes a failed change of a route, and explains the kernel's usual errors. act is a verb such as "add".
func routeError(act string, r netlink.Route, err error) error {
	route := prefixOf(r.Dst, r.Family).String()
	if r.Gw != nil {
		route += " via " + r.Gw.String()
	}
	switch {
	case r.Table != unix.RT_TABLE_MAIN:
		return fmt.Errorf("%s route %s in table %d: %w", act, route, r.Table, err)
	case errors.Is(err, unix.EINVAL) && r.Src != nil:
		return fmt.Errorf("%s route %s: %v is not a usable address of this host: %w", act, route, r.Src, err)
	case errors.Is(err, fs.ErrExist):
		return fmt.Errorf("%s route %s: another program has one with metric %d: %w", act, route, r.Priority, err)
	}
	return fmt.Errorf("%s route %s: %w", act, route, err)
}

// newRule returns a policy rule that looks up one of our tables for all packets.
func newRule(family, table, priority int) *netlink.Rule {
	r := netlink.NewRule()
	r.Family = family
	r.Table = table
	r.Protocol = RouteProtocol
	r.Priority = priority
	return r
}

// syncRules makes want the only rules that name table. have are all present rules of the family.
// syncRules adds before it removes, so that no packet leaks in between, and continues after errors.
func (h *Host) syncRules(table int, have []netlink.Rule, want []*netlink.Rule) (addErr, removeErr error) {
	// stale starts with all rules for the table, and loses each rule that turns out to be wanted.
	stale := slices.DeleteFunc(slices.Clone(have), func(r netlink.Rule) bool { return r.Table != table })
	for _, w := range want {
		if i := slices.IndexFunc(stale, func(r netlink.Rule) bool { return sameRule(r, *w) }); i >= 0 {
			stale = slices.Delete(stale, i, i+1)
		} else if err := h.nl.RuleAdd(w); err != nil {
			addErr = errors.Join(addErr, fmt.Errorf("add rule %s: %w", ruleText(*w), err))
		}
	}
	for _, r := range stale {
		if err := h.nl.RuleDel(&r); err != nil && !errors.Is(err, unix.ENOENT) {
			removeErr = errors.Join(removeErr, fmt.Errorf("remove rule %s: %w", ruleText(r), err))
		}
	}
	return addErr, removeErr
}

// sameRule compares the priority and the selectors in which our rules differ.
func sameRule(have, want netlink.Rule) bool {
	return have.Priority == want.Priority && have.IifName == want.IifName && have.Mark == want.Mark &&
		reflect.DeepEqual(have.Sport, want.Sport) && prefixOf(have.Src, want.Family) == prefixOf(want.Src, want.Family)
}
