package router

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// leakGuard maintains the unreachable routes for the prefixes of the mesh. With these routes, a sender gets an error at once.
// They also keep packets for the mesh off the default route where fw.Egress is missing: with KeepHost, and after a flush of
// the ruleset. Not safe for concurrent use.
type leakGuard struct {
	guard    *hostnet.Guard // installs the routes
	link     string         // the overlay interface
	keepHost bool           // nftables is left alone
	stale    *staleFlows
	owned    bool           // this run has installed the unreachable routes; until then, they belong to an earlier run
	routes   []netip.Prefix // the unreachable routes of the last Apply, ascending
}

// setUnreachable installs unreachable routes for the prefixes of other sites, for local ones whose LAN is lost,
// and for attached prefixes. These routes apply only while a prefix has no other route.
// setUnreachable first updates the link states of the LANs, and their warnings.
func (h *kernel) setUnreachable(facts hostnet.Facts, want State, attached []netip.Prefix) error {
	facts = withoutAttached(facts, want.Site.Attachments) // a peer that disconnects is no LAN failure
	lost, changed := h.cfg.LANs.update(time.Now(), want.Announced, facts)
	h.cfg.Report.Set(check.LAN, h.cfg.LANs.warnings(facts)...)
	if changed {
		h.cfg.Listener.AnnouncementChanged()
	}
	lost = h.mapped(want).Behind(lost)
	// No route leads to a mapped prefix. Conntrack still translates replies to that prefix after it is withdrawn.
	for _, e := range h.cfg.Map.Within(want.Site.Self.Granted...) {
		lost = append(lost, e.Mesh)
	}
	h.leaks.owned = true
	h.leaks.routes = routable(facts, slices.Concat(want.Held(), lost, attached))
	slices.SortFunc(h.leaks.routes, netip.Prefix.Compare)
	return h.leaks.guard.Set(h.leaks.routes)
}

// addUnreachable adds the unreachable routes that are missing for some prefixes, and deletes no route.
func (h *kernel) addUnreachable(held []netip.Prefix) {
	isInstalled := func(p netip.Prefix) bool {
		_, found := slices.BinarySearchFunc(h.leaks.routes, p, netip.Prefix.Compare)
		return found
	}
	missing := slices.DeleteFunc(routable(h.Facts(), held), isInstalled)
	_ = h.leaks.guard.Add(missing) // Apply reports the error
}

// routable deletes the IPv6 prefixes if the host has no IPv6.
func routable(facts hostnet.Facts, prefixes []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(prefixes, func(p netip.Prefix) bool { return p.Addr().Is6() && !facts.IPv6 })
}

// stays reports whether the protection against leaks outlasts this run. The protection of an earlier run stays if this
// run never installed its own.
func (l *leakGuard) stays(restart bool) bool { return restart || !l.owned }

// close deletes the unreachable routes, and the policy routing and the kill switch for an exit node.
// It does nothing if that protection stays for the next run.
func (l *leakGuard) close(host *hostnet.Host, restart bool) error {
	if l.stays(restart) {
		return nil
	}
	err := errors.Join(l.guard.Set(nil), host.SetExit(context.Background(), hostnet.Exit{}))
	l.stale.leaveExit()
	if l.keepHost {
		return err
	}
	return errors.Join(err, removeKillSwitch(l.link))
}
