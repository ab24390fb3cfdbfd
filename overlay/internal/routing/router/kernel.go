package router

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// kernel is the Host of a gateway with a TUN device. It uses netlink and nftables.
// Apply and Prepare configure the host. The loops that Run starts watch it, and read the last state from the field applied.
type kernel struct {
	cfg         Config
	net         *hostnet.Host            // configures addresses, routes and sysctls
	fw          *firewall                // maintains the nftables table
	attached    attachments              // configures the attached interfaces
	leaks       leakGuard                // maintains the unreachable routes
	stale       *staleFlows              // deletes the conntrack entries whose route or NAT has changed
	blockedExit atomic.Uint64            // the result of BlockedExit, a site.Exit
	natUsage    atomic.Pointer[NATUsage] // the result of NATUsage
	own         ownAddresses             // the host routes that this gateway announces for itself
	paired      atomic.Bool              // another gateway of the site announces one of its LANs
	uplinks     []string                 // the result of uplinksSeen; only Apply and Prepare use the field
	lastSource  netip.Addr               // the last fw.Desired.Source; only Apply and Prepare use the field
	kernelPort  atomic.Pointer[uint16]   // the listen port of the kernel's WireGuard; nil with another data path
	applied     atomic.Pointer[State]    // the state of the last Apply; nil before the first Apply
	reading     sync.Mutex               // held by refresh, so that older facts are never stored last
	checking    sync.Mutex               // held by check, so that an older result is never reported last
	parentsACL  policy.Filter            // the ACL of the last followParents; only Apply uses the field

	forwarding atomic.Pointer[[2]Forwarding] // the recent traffic of IPv4 and IPv6; nil unless the traffic is watched
	testing    sync.Mutex                    // held while test packets are sent and counted
	misrouted  misroutedLANs
	denied     deniedFlows
	totals     totalsCache
	changes    hostChanges

	mu     sync.Mutex        // guards all below
	facts  hostnet.Facts     // the interfaces and routes, as refresh has last read them
	wanted []site.Attachment // the attached interfaces that Apply has begun to configure
}

// hostJournal is the file in the state directory with the changes to the host.
const hostJournal = "hostnet.journal"

var errNoDir = errors.New("device tun: want a store in a directory, for the journal of host settings")

// openKernel opens the journal and the nftables table, restores the attached interfaces of a killed run, and reads the host.
func openKernel(cfg Config) (Host, error) {
	if cfg.Dir == "" {
		return nil, errNoDir
	}
	if err := CheckFirewall(cfg.Interface); err != nil {
		return nil, err
	}
	dir := filepath.Clean(cfg.Dir)
	log := cfg.Report.Log
	host, err := hostnet.Open(hostnet.Config{
		Link:         cfg.Interface,
		Journal:      filepath.Join(dir, hostJournal),
		Keep:         cfg.Adopt,
		Distance:     cfg.Distance,
		Unencrypted:  cfg.Unencrypted,
		AllowBadDisk: true,
		Logger:       log,
	})
	if err != nil {
		return nil, err
	}
	stale := newStaleFlows(dir, log)
	h := &kernel{
		cfg: cfg, net: host, attached: attachments{dir: dir, log: log, mesh: host, hosts: make(map[string]*hostnet.Host)},
		leaks: leakGuard{guard: host.Guard(), link: cfg.Interface, stale: stale}, stale: stale,
	}
	if err := h.attached.cleanUp(); err != nil {
		return nil, errors.Join(err, host.Close())
	}
	if err := thisRun(cfg.Interface).save(dir); err != nil { // a full disk does not stop the gateway
		log.Warn("name of the interface is not stored; after a crash, run meshd cleanup before you change it", "err", err)
	}
	if h.fw, err = openFirewall(cfg); err != nil {
		return nil, errors.Join(err, host.Close())
	}
	h.leaks.inherited, err = h.leaks.guard.Prefixes()
	if err := errors.Join(err, h.refresh()); err != nil {
		return nil, errors.Join(err, h.Close(true))
	}
	return h, nil
}

func (h *kernel) Refresh(granted []netip.Prefix) error {
	for _, e := range h.cfg.Map {
		granted = append(slices.Clip(granted), e.LAN)
	}
	h.net.SetScope(granted)
	h.leaks.forgetInherited(granted)
	return h.refresh()
}

// refresh reads the interfaces and routes again.
func (h *kernel) refresh() error {
	h.reading.Lock()
	defer h.reading.Unlock()
	facts, err := h.net.Facts()
	if err != nil {
		h.changes.note() // the next Apply tries again
		return err
	}
	h.mu.Lock()
	h.facts = facts
	h.mu.Unlock()
	return nil
}

func (h *kernel) Facts() hostnet.Facts {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.facts
}

func (h *kernel) Managed() bool { return true }
func (h *kernel) Keeps(addr netip.Addr, p netip.Prefix) bool {
	return h.Facts().BypassesOverlay(addr, p)
}
func (h *kernel) SetUplinks(to map[netip.Addr]hostnet.BypassRoute) { h.net.PreferBypass(to) }

func (h *kernel) RedirectDNS(listeners []netip.AddrPort) error { return h.fw.redirectDNS(listeners) }

func (h *kernel) SetKernelPort(port uint16) {
	if port != 0 {
		h.kernelPort.Store(&port)
	}
}

func (h *kernel) Candidates() []netip.Addr {
	if h.cfg.LocalAddrs != nil {
		return h.cfg.LocalAddrs()
	}
	return withoutAttached(h.Facts(), h.attachments()).Candidates()
}

func (h *kernel) OnLink(addr netip.Addr) bool {
	for _, i := range h.Facts().Interfaces {
		if i.Ours || i.Loopback {
			continue
		}
		for _, a := range i.Addresses {
			if a.Prefix.Masked().Contains(addr) {
				return true
			}
		}
	}
	return false
}

func (h *kernel) Collision(p netip.Prefix) (string, bool) {
	for _, e := range h.cfg.Map {
		if cidr.Covers(e.LAN, p) {
			return fmt.Sprintf("collides with the mapped LAN %v of this site", e.LAN), true
		}
	}
	r, collides := h.Facts().Collision(p)
	if !collides {
		return "", false
	}
	if r.Interface == "" { // such as a blackhole route
		return fmt.Sprintf("collides with a route for %v of this host", r.Prefix), true
	}
	return fmt.Sprintf("collides with %v on %s of this host", r.Prefix, r.Interface), true
}

func (h *kernel) Bypasses(addr netip.Addr) bool {
	f := h.Facts()
	return f.HasBypass(addr) || f.IsConnectedOrHostRouted(addr)
}

// udpPorts returns the ports from which the gateway sends to its peers.
func (h *kernel) udpPorts() []uint16 {
	ports := []uint16{h.cfg.Port.LocalPort()}
	if inner := h.kernelPort.Load(); inner != nil {
		ports = append(ports, *inner)
	}
	return ports
}

func (h *kernel) SetBypass(ctx context.Context, facts hostnet.Facts, endpoints []netip.Addr, prefixes []netip.Prefix) (bool, error) {
	changed, err := h.net.SetBypass(ctx, facts, h.udpPorts(), endpoints, prefixes)
	if changed && ctx.Err() == nil && !errors.Is(err, hostnet.ErrClosed) {
		err = errors.Join(err, h.refresh())
	}
	return changed, err
}

func (h *kernel) Apply(ctx context.Context, want State) error {
	want = h.withInherited(want)
	h.mu.Lock()
	h.wanted = want.Site.Attachments
	h.mu.Unlock()
	// If an attached peer has moved here from another gateway, the host still routes its prefix through that gateway.
	// An extra call of apply deletes that route first.
	connected := want.Site.Self.Connected()
	peerHasMoved := slices.ContainsFunc(h.Facts().LAN, func(r hostnet.HostRoute) bool { return slices.Contains(connected, r.Prefix) })
	if peerHasMoved {
		_ = h.apply(ctx, want) // the second call returns the errors that remain
	}
	err := h.apply(ctx, want)
	h.followParents(want) // apply installs the ACL even if it returns an error
	h.stopDenied()
	return err
}

// apply configures the attached interfaces, then the nftables table, then the routes and addresses. At last it deletes the
// conntrack entries that have become stale. It continues after an error, unless it cannot read the host.
func (h *kernel) apply(ctx context.Context, want State) error {
	if h.changes.begin() {
		if err := h.refresh(); err != nil {
			return errors.Join(err, h.Prepare(want)) // the ACL does not wait for new facts
		}
	}
	attached := want.Site.Attachments
	if h.fw.lacksAttached(h.attachedRules(attached)) { // a new attached interface gets its rules before its routes
		h.fw.applyKeepingAttached(h.firewallRules(want, h.Facts()))
	}
	errs := []error{h.attached.apply(ctx, attached, h.LANAddresses(want.Announced), want.Exported, h.Facts().IPv6)}
	if len(attached) > 0 { // announced prefixes may lie behind the interfaces that were just configured
		if err := h.refresh(); err != nil {
			return errors.Join(append(errs, err, h.Prepare(want))...)
		}
	}

	// Install the nftables table. onHost has the real addresses of the LANs, and inMesh also has their mapped addresses.
	onHost := h.Facts()
	mapped := h.mapped(want)
	rules := h.firewallRules(want, onHost)
	h.fw.apply(rules) // the rules come first, because the device has its peers, and forwards as soon as it is up and routed
	if err := h.fw.table.Unprotected(); err != nil && h.applied.Load() == nil {
		return inputerr.NFTables.Errorf("a gateway does not forward without its rules: %w", err)
	}
	inMesh := withMapped(onHost, mapped)
	inSite := routeSite(want, onHost)
	h.warnIfIPv6Off(inMesh.IPv6)

	// Collect the addresses, routes and sysctls in d, and apply them.
	d := hostnet.Desired{MTU: want.MTU}
	if inMesh.IPv6 {
		d.Addresses = []netip.Prefix{netip.PrefixFrom(want.Overlay, 128)}
	}
	if own := overlaySource(onHost, mapped, want.Announced); own.IsValid() {
		d.Addresses = append(d.Addresses, cidr.Host(own))
	}
	source4, source6 := ownSources(inMesh, want.Announced)
	// An announced address from a pool goes on the overlay interface, and is the source of this host's packets.
	switch a := want.Address.Addr(); {
	case !slices.Contains(want.Announced, want.Address): // there is no such address
	case a.Is4():
		d.Addresses = append(d.Addresses, want.Address)
		source4 = a
	case inMesh.IPv6:
		d.Addresses = append(d.Addresses, want.Address)
		source6 = a
	}
	// Our route stays beside the route of a routing daemon, so that FRRouting can compare their distances.
	// It is not redistributed while the kernel prefers the other route.
	daemonWins := func(p netip.Prefix) bool {
		_, preferred := inMesh.Preferred(p)
		return preferred
	}
	routed := slices.DeleteFunc(slices.Clone(want.Routes), daemonWins)
	d.Routes = overlayRoutes(want, daemonWins, mapped.ToLAN(source4), mapped.ToLAN(source6), inMesh.IPv6)
	for _, r := range slices.Concat(want.LAN, inSite.viaLAN) {
		if r.Prefix.Addr().Is4() || inMesh.IPv6 {
			d.LAN = append(d.LAN, r)
		}
	}
	if !h.cfg.KeepHost {
		lans := slices.DeleteFunc(slices.Clone(want.Announced), func(p netip.Prefix) bool { return p == want.Address })
		enableForwarding(&d, inMesh, lans)
		enableExit(&d, rules, want.Site.Self.Exit, inMesh.IPv6)
		d.Proxy = proxies(inMesh, attached)
	}
	// The kernel's WireGuard shares our UDP port, and nftables rules sort the datagrams between the two sockets.
	// Those rules see only the first datagram of a GRO list, so such lists are switched off.
	d.NoGROList = h.kernelPort.Load() != nil
	errs = append(errs, h.setUnreachable(inMesh, want, inSite.unreachable))
	plan := hostPlan{site: *want.Site, announced: want.Announced, desired: d, exit: h.exitRouting(want, onHost), egress: rules.Egress}
	isSettled := h.changes.has(plan)
	if !isSettled {
		err := errors.Join(
			h.net.SetExit(ctx, plan.exit),
			h.net.Apply(ctx, plan.desired),
			h.setUplinkGuard(ctx, uplinkGuard(plan.egress)), // after the interface is up
		)
		h.changes.applied(plan, err)
		errs = append(errs, err)
	}

	// Delete the conntrack entries whose route or NAT has changed.
	attachedToMesh, behindHostTunnels := want.Site.AttachedSources()
	hasInterface := func(p netip.Prefix) bool { return len(inMesh.InterfaceFor(p)) > 0 }
	h.stale.set(flowPaths{
		routed:      routed,
		held:        h.leaks.routes,
		announced:   cidr.Difference(want.Announced, want.Site.Masqueraded()),
		masqueraded: want.Site.Masqueraded(),
		sources:     slices.Concat(want.Announced, d.Addresses),
		attached:    attachedToMesh,
		mapping:     mapped,
		viaExit:     rules.KillSwitch,
		isExit:      want.Site.Self.Exit != 0,
		snatExempt:  append(snatExempt(rules, onHost), behindHostTunnels...),
		denies:      want.denies(onHost),
		keepsNAT:    h.fw.table.MayKeepSource(),
		unrouted:    slices.DeleteFunc(slices.Clone(want.Announced), hasInterface),
	})
	// After a takeover, packets wait for the first Apply. That Apply therefore leaves the slow reading of conntrack to check.
	isFirstAfterTakeover := h.cfg.Adopt && h.applied.Load() == nil
	if !isFirstAfterTakeover {
		h.stale.revise(h.fw.table.Generation())
	}
	h.cfg.Report.Scope("boot").WarnIf(check.Firewall, "the protection for the next boot is not up to date", errors.Join(
		storeKillSwitch(h.cfg.Dir, h.cfg.Interface, rules.KillSwitch),
		storeProtection(h.cfg.Dir, protection{Interface: h.cfg.Interface, Unreachable: h.leaks.routes, Egress: rules.Egress})))
	h.applied.Store(&want)
	if !isSettled {
		h.fw.diagnose.Fire()
	}
	return errors.Join(errs...)
}

// warnIfIPv6Off sets or clears the warning about a host without IPv6.
func (h *kernel) warnIfIPv6Off(hasIPv6 bool) {
	if hasIPv6 {
		h.cfg.Report.Warn(check.IPv6, "")
		return
	}
	h.cfg.Report.Set(check.IPv6, finding.Finding{
		Cause:   "ipv6 is switched off on this host: overlay addresses and ipv6 prefixes do not work here; ipv4 does",
		Command: sysctlCommand(0, "net/ipv6/conf/all/disable_ipv6"),
	})
}

// overlayRoutes returns the routes into the overlay for want.Routes. source4 and source6 are the source
// addresses of this host's own packets.
func overlayRoutes(want State, daemonWins func(netip.Prefix) bool, source4, source6 netip.Addr, hasIPv6 bool) (routes []hostnet.Route) {
	exported := make(map[netip.Prefix]bool, len(want.Exported))
	for _, p := range want.Exported {
		exported[p] = !daemonWins(p)
	}
	silent := make(map[netip.Prefix]bool, len(want.Silent))
	for _, p := range want.Silent {
		silent[p] = true
	}
	for _, p := range want.Routes {
		if p.Addr().Is6() && !hasIPv6 {
			continue
		}
		source := source4
		if p.Addr().Is6() {
			source = source6
		}
		rank := hostnet.Yielding
		if silent[p] { // any other route of the host takes over, and without one the packets still enter the overlay
			rank = hostnet.LastResort
		}
		routes = append(routes, hostnet.Route{Prefix: p, Source: source, MTU: want.RouteMTU[p], Export: exported[p], Rank: rank})
	}
	return routes
}

// enableForwarding adds to d the forwarding between the overlay and the interfaces that lead to the announced prefixes or
// to the next hops of d.LAN. It does not change the host, so callers also use it to find the LAN interfaces.
func enableForwarding(d *hostnet.Desired, facts hostnet.Facts, announced []netip.Prefix) {
	add := func(i hostnet.Interface) {
		if !slices.Contains(d.Forward, i.Name) {
			d.Forward = append(d.Forward, i.Name)
		}
	}
	for _, p := range announced {
		for _, i := range facts.InterfaceFor(p) {
			add(i)
		}
		d.Forward4 = d.Forward4 || p.Addr().Is4()
		needsIPv6 := p.Addr().Is6() && facts.IPv6
		d.Forward6 = d.Forward6 || needsIPv6
	}
	for _, r := range d.LAN {
		if i, err := facts.OnLink(r.Via); err == nil {
			add(i)
		}
	}
}

func (h *kernel) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	wg.Go(func() { h.fw.run(ctx, h.check) })
	wg.Go(func() { h.watchLANs(ctx) })
	wg.Go(func() { h.watchMisrouted(ctx) })
	wg.Go(func() { h.watchUntracked(ctx) })
	wg.Go(func() { h.watchLeaks(ctx) })
	wg.Go(func() { h.watchTransit(ctx) })
	wg.Go(func() { h.watchExit(ctx) })
	wg.Go(func() { h.watchNATUsage(ctx) })
	return h.net.Watch(ctx, func() {
		h.changes.watched.Store(true)
		h.changes.note()
		h.cfg.Listener.HostChanged()
	})
}

func (h *kernel) Close(keepProtection bool) error {
	err := errors.Join(h.fw.close(keepProtection), h.attached.close())
	if keepProtection {
		return errors.Join(err, h.net.Close())
	}
	if err := errors.Join(err, h.leaks.remove(h.net), h.net.Close()); err != nil {
		return err
	}
	return removeStoredProtection(h.cfg.Dir)
}

func (h *kernel) Detach() error {
	err := errors.Join(h.fw.table.Detach(), h.attached.close())
	h.net.Detach()
	return err
}
