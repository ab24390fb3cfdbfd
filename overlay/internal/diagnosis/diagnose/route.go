package diagnose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// The route stage begins a trace. It finds the far gateway, t.far, and the prefix that t.far announces for the
// destination, t.prefix. The prefix is invalid if the far gateway is only the exit node. The stage passes if the mesh
// routes the destination to the far gateway, and the routing table of this host leads into the tunnel.
//
// t.sourceNamed says that the operator has named the source of the flow. A stage method returns whether the trace
// continues: t.addStage returns true, and t.stop returns false.

// source ends the trace if the operator has named a source to which this host has no route. Packets from such a source
// cannot arrive on any interface.
func (t *tracer) source(context.Context) bool {
	if !t.sourceNamed || !t.cfg.Host.Managed() || t.linkTo(t.Flow.From) != noInterface {
		return true
	}
	return t.stop(stageRoute, "no route to the source", finding.Finding{
		Check: check.NoRoute,
		Cause: fmt.Sprintf("%s has no route to the source %v, and no other gateway announces that address", t.name(), t.Flow.From),
		Fix:   "correct the address after --from; if it is right, give this gateway a route to that network",
	})
}

// route is the stage that finds the far gateway, and checks that this host routes the destination into the tunnel. For a
// destination at this site, it runs the remaining stages through ownLAN and ends the trace.
func (t *tracer) route(ctx context.Context) bool {
	to := t.Flow.To
	// The far gateway is the peer to which the mesh routes the destination. If the mesh has installed no such route, the
	// far gateway is the member that announces the destination, if there is any.
	id, routed := t.peerFor(to)
	t.far = t.announcer(to)
	if routed {
		t.far, _ = t.cfg.Registry.Get(id)
	}
	if t.far != nil {
		t.prefix = announcedPrefix(t.far, to)
	} else if found := t.absentPeers(to); len(found) > 0 {
		return t.stop(stageRoute, "no route", found...)
	}
	model := t.cfg.Reconciler.Site()
	unreachable := t.cfg.Reconciler.Unreachable()
	// These cases end the stage early, because the flow does not go from this site to another gateway.
	switch at := slices.IndexFunc(unreachable, func(u meshtypes.UnreachableStatus) bool { return u.Prefix.Contains(to) }); {
	case t.far == nil && at >= 0:
		u := unreachable[at]
		return t.stop(stageRoute, "no route", finding.Finding{
			Check: check.NoRoute,
			Cause: fmt.Sprintf("no gateway announces a prefix with %v, and %v of site %s has an unreachable route: %s", to, u.Prefix, u.Site,
				u.Reason),
			Fix: "announce it at that site; if the address lies outside the mesh, list the prefixes to import in accept, or add a route for it",
		})
	case t.far == nil && cidr.CoveredBy(cidr.Host(to), model.HostRouted):
		t.addStage(stageRoute, unknown, "not tested: a route of this host for %v wins over the exit node", to)
		return false
	// The destination is in the internet, but the setting exitNetworks limits the exit node to other sources.
	case !t.prefix.IsValid() && model.UsesExit(to) && t.sourceNamed && !model.InExitNetworks(t.Flow.From):
		t.addStage(stageRoute, unknown, "not tested: %v is not in exitNetworks, so its packets follow the routes of this host", t.Flow.From)
		return false
	case t.far == nil && model.UsesExit(to):
		return t.stop(stageRoute, "the exit node is unavailable", t.exitFaults()...)
	case t.far == nil:
		return t.stop(stageRoute, "no route", finding.Finding{
			Check: check.NoRoute, Cause: fmt.Sprintf("no gateway announces a prefix with %v", to),
			Fix: "if the address is right, grant its prefix to its site's gateway and announce it there; meshd routes lists the prefixes",
		})
	case !routed && peers.SameSite(t.far.Chain, t.cfg.Self.Chain()):
		t.addStage(stageRoute, passed, "%v is at this site", t.prefix)
		return t.ownLAN(ctx)
	case t.sourceNamed && t.linkTo(t.Flow.From) == t.cfg.Interface:
		return t.stop(stageRoute, "the flow does not pass this gateway", finding.Finding{
			Check: check.NoRoute, Cause: fmt.Sprintf("neither %v nor %v is at this site", t.Flow.From, to),
			Fix: "run this command on the gateway of one of the two",
		})
	}
	refused := t.cfg.Reconciler.Desired().Refused // the announced routes that this gateway does not install
	if at := slices.IndexFunc(refused, func(r engine.Refused) bool { return r.Prefix.Contains(to) }); at >= 0 && !routed {
		cause := fmt.Sprintf("%v of %s is not installed here: %s", refused[at].Prefix, refused[at].Name, refused[at].Reason)
		f := t.collision(cause)
		if fix := refused[at].ToImport; fix != "" {
			f.Fix, f.Command = fix, ""
		}
		return t.stop(stageRoute, "the route is not installed", f)
	}
	if !routed && !t.alive(t.far) { // the path stage explains why the far gateway is down
		t.addStage(stageRoute, passed, "%v is announced by %s", t.prefix, nameOf(t.far))
		return t.path(ctx)
	}
	if !t.prefix.IsValid() {
		return t.addStage(stageRoute, passed, "the default route, through the exit node %s", nameOf(t.far))
	}
	return t.hostRoute(routed)
}

// hostRoute completes the route stage for a destination that the far gateway announces. It checks that the routes of this
// host lead into the tunnel. routed says whether the mesh routes the destination to a peer.
func (t *tracer) hostRoute(routed bool) bool {
	to := t.Flow.To
	switch r, err := t.cfg.Network.Route(to); {
	case routed && errors.Is(err, errors.ErrUnsupported): // without a TUN device, there is no route of the host to check
	case routed && err == nil && r.Interface == t.cfg.Interface: // the route leads into the tunnel
		t.Flow.From = cmp.Or(t.Flow.From, r.Source)
	default:
		cause := fmt.Sprintf("this host refuses packets for %v, although %s announces %v", to, nameOf(t.far), t.prefix)
		if err == nil {
			cause = fmt.Sprintf("this host sends packets for %v through %s, although %s announces %v", to, r.Interface, nameOf(t.far), t.prefix)
		}
		// The status may name the cause: a routing rule that bypasses the mesh, or a failure to apply the routes.
		found := t.warnings([]check.Check{check.PolicyRouting, check.Apply})
		if len(found) == 0 {
			found = append(found, t.collision(cause))
		}
		return t.stop(stageRoute, "packets do not enter the tunnel", found...)
	}
	return t.addStage(stageRoute, passed, "%v through %s of site %s", t.prefix, nameOf(t.far), t.far.Chain.Certificate.Site)
}

// absentPeers returns a finding for each gateway that would announce an address if its attached peer were connected.
func (t *tracer) absentPeers(addr netip.Addr) (found []finding.Finding) {
	for _, r := range t.cfg.Registry.Members() {
		at := slices.IndexFunc(r.Attached, func(a record.Attached) bool { return !a.Connected && a.Prefix.Contains(addr) })
		if at < 0 {
			continue
		}
		f := finding.Finding{
			Check:   check.AttachmentDown,
			Cause:   fmt.Sprintf("no gateway announces a prefix with %v: %s announces %v only while the attached peer with that prefix is connected", addr, nameOf(r), r.Attached[at].Prefix),
			Fix:     "connect that peer; the status of its gateway shows the peer's state",
			Command: "meshd status",
		}
		if r.ID != t.cfg.Self.ID {
			f.Host = nameOf(r)
		}
		found = append(found, f)
	}
	return found
}

// exitFaults says why no exit node takes the packets for the destination.
func (t *tracer) exitFaults() []finding.Finding {
	exit := t.cfg.Reconciler.Desired().Exit
	if !exit.Available {
		return t.cfg.Reconciler.ExitFaults()
	}
	return []finding.Finding{{
		Check: check.Exit, Fix: "give " + exit.Name + " that default route, or choose another exit node",
		Cause: fmt.Sprintf("the exit node %s does not take packets for %v: its gateway has no default route for this address family",
			t.cfg.Reconciler.ActiveExitNode(), t.Flow.To),
	}}
}

// collision returns the finding for a destination that this host does not route into the tunnel. If a route of this host
// overrides the mesh's route and may be deleted, the finding has the command for that.
func (t *tracer) collision(cause string) finding.Finding {
	f := finding.Finding{
		Check: check.RouteCollision, Cause: cause,
		Fix: fmt.Sprintf("see ip route get %v, meshd routes and \"accept:\"; "+
			"if two networks have these addresses, renumber one, or map both (docs/routing.md#overlapping-lans)", t.Flow.To),
	}
	r, ok := t.cfg.Host.Facts().Overrides(t.Flow.To, t.prefix)
	if ok && r.DeleteCommand() != "" && !t.cfg.Reconciler.Site().IsTunnelRoute(r.Interface, r.Prefix) {
		f.Fix = "delete the route of this host, unless that address is meant to be reached without the mesh"
		f.Command = r.DeleteCommand()
	}
	return f
}
