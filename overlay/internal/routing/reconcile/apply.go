package reconcile

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/mtu"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// errRulesChanged makes apply start its pass again.
var errRulesChanged = errors.New("the ACL has changed during the pass")

// PolicyChanged schedules an urgent pass, after which the gateway publishes its policy and its signer lists.
func (c *Reconciler) PolicyChanged() {
	c.unpublished.Store(true)
	if !c.cfg.Policies.Enforces(c.cfg.Policies.Stamp()) {
		c.cfg.Publisher.Trigger() // it waits for the pass, but only for announce.SlowPass
	}
	c.Trigger()
	c.Expedite()
}

// apply runs one pass, and starts again if the ACL changes meanwhile. At the end, it wakes the callers of NextPass, and
// triggers the publication that PolicyChanged has asked for.
func (c *Reconciler) apply(ctx context.Context) error {
	c.mu.Lock()
	if c.nextPass != nil {
		defer close(c.nextPass)
		c.nextPass = nil
	}
	c.mu.Unlock()
	if c.unpublished.Swap(false) {
		defer c.cfg.Publisher.Trigger()
	}
	for {
		if err := c.applyOnce(ctx); !errors.Is(err, errRulesChanged) {
			return err
		}
	}
}

// applyOnce computes the desired state, configures the device and then the host, and publishes the result.
// It returns errRulesChanged, and configures neither, if the ACL has changed during the computation.
func (c *Reconciler) applyOnce(ctx context.Context) error {
	buf := scratchPool.Get().(*scratch)
	defer scratchPool.Put(buf)

	// Compute the desired state.
	rulesVersion := c.cfg.Policies.RulesVersion()
	attachmentsVersion := c.attachmentsSet.Load()
	// AwaitCertificates must wait while the host may have rules that name an OpenVPN certificate of this site.
	namesCertificates := policy.NamesCertificateAt(c.cfg.Self.Certificate().Site, c.cfg.Policies.Rules())
	if namesCertificates { // the flag is set before the host gets such rules, and cleared only after they are gone
		c.namesCertificates.Store(true)
	}
	in := c.inputs(buf)
	want := engine.Compute(in)
	model := c.buildSite(in)
	c.addPools(in, &want)
	oldModel := c.site.Swap(model)
	if len(oldModel.Others) == 0 && len(model.Others) > 0 { // a new standby needs the attached peers before it can become active
		c.publishSite(model)
	}
	host := c.hostState(in, want, model)
	if c.cfg.Policies.RulesVersion() != rulesVersion { // the imports may come from one document, and the rules from the next
		c.site.Store(oldModel)
		return errRulesChanged
	}
	c.rememberPrefixes(in, model)

	// Configure the device.
	c.inside.Store(new(host.Filter))
	// While a prefix moves between the gateways of a site, the device accepts its packets from each of them.
	// That must be in place before the routes move.
	wgdev.Share(c.cfg.Device, c.drains.senders(in, want, buf.heldDown, time.Now()))
	had := c.Desired()
	if err := c.restrictFirst(ctx, want, host); err != nil {
		return err
	}
	added := newPeers(had, want)
	err := c.configureDevice(ctx, want, func() {
		if stack := c.cfg.Device.Netstack(); stack != nil {
			stack.SetRouteMTUs(host.RouteMTU)
		}
		c.initiate(added)
		c.cfg.Peers.Configured(want.Peers)
	})
	if err != nil {
		return err
	}
	if err := c.UpdateStack(); err != nil {
		return fmt.Errorf("configure network stack: %w", err)
	}
	c.cfg.Listener.Applied(want)
	c.monitorActive(want, buf)
	c.reportChanges(had, want, added)

	// Configure the host. The gateway publishes its state even if a part of that fails.
	err = c.cfg.Host.Apply(ctx, host)
	c.attachmentsApplied.Store(attachmentsVersion)
	c.namesCertificates.Store(namesCertificates)
	if changed := c.cfg.Policies.SetEnforced(rulesVersion); changed {
		c.cfg.Publisher.Trigger()
	}
	c.publishSite(model)
	c.publishExit(model, had.Exit, want.Exit)
	c.cfg.Report.Set(check.GatewaysDiffer, c.differences(model)...)
	c.cfg.Discovery.CheckRoaming()
	if err != nil {
		return fmt.Errorf("configure host: %w", err)
	}
	return nil
}

// hostState returns what a desired state needs on the host.
func (c *Reconciler) hostState(in engine.Inputs, want engine.Desired, model *site.Model) router.State {
	return router.State{
		Site:      model,
		Overlay:   c.cfg.Self.Overlay,
		MTU:       c.cfg.MTU,
		Routes:    hostRoutes(want),
		Silent:    silentRoutes(in, want),
		Exported:  c.exported(model, want),
		Announced: model.Self.Announced,
		Address:   c.cfg.Self.Certificate().Address,
		ViaExit:   want.Exit.Prefixes,
		RouteMTU:  c.routeMTUs(want),
		LAN:       c.LANRoutes(),
		Filter:    c.filterFor(in, want),
		Expiries:  func() []fw.Expiry { return c.expiries(want) },
		Held:      func() []netip.Prefix { return c.held(in, want) },
	}
}

// silentRoutes returns the prefixes that are routed to a gateway which does not answer.
func silentRoutes(in engine.Inputs, want engine.Desired) (prefixes []netip.Prefix) {
	for _, r := range want.Routes {
		if !in.Alive[r.Peer] {
			prefixes = append(prefixes, r.Prefix)
		}
	}
	return prefixes
}

// restrictFirst prepares the change to want, so that no packet passes which both the old and the new state deny.
// The device and the ACL cannot change at the same moment, and the prefixes of one state with the rules of the other state
// could pass such a packet. So the change has three steps:
//
//  1. restrictFirst removes from the device the prefixes that want lacks or gives to another peer. The gateway then passes
//     a part of what the old state allows.
//  2. restrictFirst installs the new rules. The gateway then passes a part of what the new state allows.
//  3. The caller gives the device the new prefixes.
//
// A failover changes no rule, so restrictFirst does nothing for it, and the prefixes move in one step.
func (c *Reconciler) restrictFirst(ctx context.Context, want engine.Desired, host router.State) error {
	had := c.Desired()
	sameRules := host.Filter.Equal(c.filter) && slices.Equal(host.Announced, c.announced) && slices.Equal(had.Held, want.Held)
	if sameRules {
		return nil
	}
	common := engine.Common(had, want)
	if len(engine.Diff(had, common)) > 0 {
		if err := c.configureDevice(ctx, common, func() {}); err != nil {
			return err
		}
	}
	if stack := c.cfg.Device.Netstack(); stack != nil {
		stack.SetFilter(host.Filter)
	}
	if len(engine.Diff(common, want)) > 0 { // if the device gains nothing, the host's rules can wait for Host.Apply
		if err := c.cfg.Host.Prepare(host); err != nil {
			return fmt.Errorf("the device gets no new prefixes without their rules: %w", err)
		}
	}
	c.filter = host.Filter
	c.announced = host.Announced
	return nil
}

// configureDevice changes the device to the state want. It calls configured after the device has changed, and before
// Desired and the other lookups return the new state.
func (c *Reconciler) configureDevice(ctx context.Context, want engine.Desired, configured func()) error {
	c.switching.Lock()
	defer c.switching.Unlock()
	if err := c.cfg.Device.Apply(ctx, engine.Diff(c.Desired(), want)); err != nil {
		return fmt.Errorf("configure device: %w", err)
	}
	configured()
	c.applied.Store(&applied{desired: want})
	return nil
}

// newPeers returns the peers of want that had lacks.
func newPeers(had, want engine.Desired) (out []engine.Peer) {
	for _, p := range want.Peers {
		if _, found := findPeer(had, p.ID); !found {
			out = append(out, p)
		}
	}
	return out
}

// initiate starts a handshake with each new peer if either end is a leaf, because such a pair exists only for a packet
// that is waiting. Two gateways leave the handshake to their first packet.
//
// If the peer has asked for the session, this gateway waits for half a round trip. The peer's initiation
// may then arrive first, and the initiator of a handshake can send half a round trip before the responder.
func (c *Reconciler) initiate(added []engine.Peer) {
	for _, p := range added {
		if !c.cfg.Registry.OnDemand(p.ID) {
			continue
		}
		start := func() {
			if err := c.cfg.Device.Initiate(p.WireGuard); err != nil {
				c.cfg.Report.Log.Debug("handshake not started", "peer", p.Name, "err", err)
			}
		}
		if c.cfg.PeerRequestedSession != nil && c.cfg.PeerRequestedSession(p.ID) {
			to, _ := c.cfg.Listener.Path(p.ID) // without a path, the RTT counts as zero
			time.AfterFunc(to.RTT/2+loop.Debounce, start)
		} else {
			start()
		}
	}
}

// hostRoutes returns the routed prefixes and the peers' overlay addresses, at which the gateways reach each other.
func hostRoutes(d engine.Desired) []netip.Prefix {
	out := routedPrefixes(d, len(d.Peers))
	for _, p := range d.Peers {
		if p.Overlay.IsValid() {
			out = append(out, netip.PrefixFrom(p.Overlay, 128))
		}
	}
	return out
}

// routeMTUs returns the MTU of each route whose path has a lower MTU than the interface.
func (c *Reconciler) routeMTUs(d engine.Desired) map[netip.Prefix]int {
	out := make(map[netip.Prefix]int)
	add := func(id trust.GatewayID, p netip.Prefix) {
		to, ok := c.cfg.Listener.Path(id)
		inner := mtu.Inner(c.cfg.MTU, to)
		if !ok || inner == c.cfg.MTU {
			return
		}
		if p.Addr().Is6() {
			inner = max(mtu.Min, inner) // the gateways fragment what does not fit
		}
		out[p] = inner
	}
	for _, r := range d.Routes {
		add(r.Peer, r.Prefix)
	}
	for _, p := range d.Exit.Prefixes {
		add(d.Exit.Peer, p)
	}
	for _, p := range d.Peers {
		if p.Overlay.IsValid() {
			add(p.ID, netip.PrefixFrom(p.Overlay, 128))
		}
	}
	return out
}

// expiries returns the times at which the host must stop forwarding for some prefixes. The kernel's WireGuard keeps its
// peers if this process is killed, so the host has to enforce the expiry of certificates. All traffic ends when this
// gateway's certificate expires. A peer whose certificate expires earlier has entries of its own.
func (c *Reconciler) expiries(d engine.Desired) []fw.Expiry {
	root := c.cfg.Self.Root
	own := root.AcceptedUntil(c.cfg.Self.Chain())
	allAddresses := []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0), netip.PrefixFrom(netip.IPv6Unspecified(), 0)}
	out := []fw.Expiry{{At: own, Prefixes: allAddresses}}
	for _, p := range d.Peers {
		if r, ok := c.cfg.Registry.Get(p.ID); ok {
			if end := root.AcceptedUntil(r.Chain); end.Before(own) {
				out = append(out, fw.Expiry{At: end, Prefixes: p.Allowed})
				if p.ID == d.Exit.Peer {
					out = append(out, fw.Expiry{At: end, Prefixes: d.Exit.Prefixes})
				}
			}
		}
	}
	return out
}

// reportChanges logs and emits the changes of peers, routes and conflicts.
func (c *Reconciler) reportChanges(had, want engine.Desired, added []engine.Peer) {
	report := c.cfg.Report
	for _, p := range added {
		to, ok := c.cfg.Listener.Path(p.ID)
		if r, known := c.cfg.Registry.Get(p.ID); known && ok {
			c.cfg.Peers.ReportUp(r, to)
		}
	}
	for _, r := range want.Routes {
		at, existed := findRoute(had, r.Prefix)
		e := meshtypes.Event{Kind: meshtypes.EventRouteAdded, Gateway: r.Name, Site: r.Site, Prefix: r.Prefix, Text: r.Why}
		switch {
		case !existed:
			report.Log.Info("route added", "route", r.Prefix, "peer", r.Name, "site", r.Site)
		case had.Routes[at].Peer != r.Peer:
			e.Kind = meshtypes.EventRouteMoved
			report.Log.Info("route moved", "route", r.Prefix, "peer", r.Name, "site", r.Site)
		default: // the route has not changed
			continue
		}
		report.Emit(e)
	}
	for _, r := range had.Routes {
		if _, stays := findRoute(want, r.Prefix); !stays {
			report.Emit(meshtypes.Event{Kind: meshtypes.EventRouteRemoved, Gateway: r.Name, Site: r.Site, Prefix: r.Prefix})
			report.Log.Info("route removed", "route", r.Prefix, "peer", r.Name, "site", r.Site)
		}
	}
	for _, conflict := range want.Conflicts {
		if !slices.Contains(had.Conflicts, conflict) {
			report.Emit(meshtypes.Event{Kind: meshtypes.EventConflict, Prefix: conflict.Prefix, Gateway: conflict.Loser, Text: conflict.Reason})
			report.Log.Warn("overlapping grants", "route", conflict.Prefix, "peer", conflict.Loser, "err", conflict.Reason)
		}
	}
	for _, r := range want.Refused {
		if !slices.Contains(had.Refused, r) {
			report.Emit(meshtypes.Event{Kind: meshtypes.EventRefused, Prefix: r.Prefix, Gateway: r.Name, Text: r.Reason})
			report.Log.Warn("route not installed", "route", r.Prefix, "peer", r.Name, "err", r.Reason)
		}
	}
}
