package router

import (
	"context"
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// leakGuard maintains the unreachable routes for the prefixes of the mesh. With these routes, a sender gets an error at once.
// They also keep packets for the mesh off the default route where fw.Egress is missing, after a flush of the ruleset
// while no gateway runs. Not safe for concurrent use.
type leakGuard struct {
	guard  *hostnet.Guard // installs the routes
	link   string         // the overlay interface
	stale  *staleFlows
	routes []netip.Prefix // the unreachable routes of the last Apply, ascending

	hasStoredUplinks bool // uplinksSeen has read the uplinks of the last run

	// inherited are the unreachable routes of an earlier run that no known grant explains. A state directory from a backup
	// lacks the newest grants, so these routes stay until the peers have had time to send their records.
	inherited []netip.Prefix
	metPeer   time.Time // when this run first had a route to a peer
}

// catchUpTime is how long after the first contact with a peer a gateway has all records.
const catchUpTime = time.Minute

// forgetInherited leaves the prefixes within the known grants to the present configuration.
func (l *leakGuard) forgetInherited(granted []netip.Prefix) {
	l.inherited = slices.DeleteFunc(l.inherited, func(p netip.Prefix) bool { return cidr.CoveredBy(p, granted) })
}

// withInherited returns want with leakGuard.inherited among its held prefixes.
func (h *kernel) withInherited(want State) State {
	l := &h.leaks
	if l.metPeer.IsZero() && len(want.Routes) > 0 {
		l.metPeer = time.Now()
	}
	if !l.metPeer.IsZero() && time.Since(l.metPeer) > catchUpTime {
		l.inherited = nil
	}
	inherited := slices.Clone(l.inherited)
	known := want.Held
	want.Held = func() []netip.Prefix {
		held := known()
		for _, p := range inherited {
			if !slices.Contains(held, p) && h.Facts().NeedsGuard(p) {
				held = append(held, p)
			}
		}
		return held
	}
	return want
}

// heldByRoute returns the held prefixes that get an unreachable route. Within the subnet of an uplink, such a route would
// cut this host off from its neighbours, so only fw.Egress protects those prefixes. The overlay's block always has its route.
func (s State) heldByRoute(facts hostnet.Facts) []netip.Prefix {
	return slices.DeleteFunc(s.Held(), func(p netip.Prefix) bool { return !p.Contains(s.Overlay) && facts.InUplinkSubnet(p) })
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
	h.leaks.routes = routable(facts, slices.Concat(want.heldByRoute(h.Facts()), lost, attached))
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

// uplinkGuard returns the policy routing that stands in for e.Mesh while the gateway does not run.
func uplinkGuard(e fw.Egress) hostnet.UplinkGuard {
	except := slices.Clone(e.Unencrypted)
	for _, s := range slices.Concat(e.OnUplink, e.Shared) { // this host needs its routes to e.Shared
		except = append(except, s.Prefix)
	}
	return hostnet.UplinkGuard{Uplinks: e.Uplinks, Prefixes: e.Mesh, Except: cidr.Intersect(except, e.Mesh)}
}

// setUplinkGuard installs g, unless the host is known to have it.
func (h *kernel) setUplinkGuard(ctx context.Context, g hostnet.UplinkGuard) error {
	if reflect.DeepEqual(h.changes.guard, &g) && time.Since(h.changes.guardAt) < guardSettledFor {
		return nil
	}
	h.changes.guard = nil
	if err := h.net.SetUplinkGuard(ctx, g); err != nil {
		return err
	}
	h.changes.guard, h.changes.guardAt = &g, time.Now()
	return nil
}

// remove deletes the unreachable routes, the policy routing, and the kill switch for an exit node.
func (l *leakGuard) remove(host *hostnet.Host) error {
	ctx := context.Background()
	err := errors.Join(l.guard.Set(nil), host.SetExit(ctx, hostnet.Exit{}), host.SetUplinkGuard(ctx, hostnet.UplinkGuard{}))
	l.stale.leaveExit()
	return errors.Join(err, removeKillSwitch(l.link))
}
