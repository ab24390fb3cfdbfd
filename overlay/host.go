package overlay

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"sync"

	"github.com/planetmesh/planetmesh/overlay/internal/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
)

// host is the machine around the mesh: its addresses, routes and settings.
type host interface {
	// candidates returns local addresses that others may try.
	candidates() []netip.Addr
	// onLink reports whether addr is in a network that this host is plugged into.
	onLink(addr netip.Addr) bool
	// collision reports whether this host cannot have a route for p, which it
	// returns with the reason.
	collision(p netip.Prefix) (with netip.Prefix, reason string, collides bool)
	// keeps reports whether packets for addr do not enter the overlay even if
	// all of p does.
	keeps(addr netip.Addr, p netip.Prefix) bool
	// checkLAN reports which routes through hosts of LANs cannot be made now.
	checkLAN(routes []LANRoute) error
	// with adds to what a record announces the addresses of this host that others must
	// believe it.
	with(announced []record.Route) []record.Route
	// attach replaces the attached interfaces; apply puts them into effect.
	attach(list []Attachment) error
	// police puts a policy into effect ahead of apply.
	police(policy.Filter)
	// apply makes the host carry packets as wanted.
	apply(ctx context.Context, want hostState) error
	// watch wakes the mesh when addresses or routes of the host change.
	watch(ctx context.Context) error
	// close hands the host back as it was found. restart: the gateway starts again at
	// once, and nothing shall leak until then.
	close(restart bool) error
}

// hostState is what the mesh wants of the host.
type hostState struct {
	overlay   netip.Addr
	mtu       int
	routes    []netip.Prefix        // reached through the overlay
	announced []netip.Prefix        // behind this gateway
	narrow    map[netip.Prefix]int  // routes that bear shorter packets than the interface
	held      func() []netip.Prefix // reached through the overlay or not at all
	lan       []LANRoute            // reached through hosts of the LANs
	policy    policy.Filter
}

// hostWires tie a host to the parts above it.
type hostWires struct {
	port    uint16                                // of the gateway
	hopped  func() []netip.AddrPort               // whose packets reach the kernel's WireGuard through a hop
	lans    *lanWatch                             // which notes what the host lost
	changed func()                                // addresses or routes of the host are others
	shifted func()                                // what this gateway has to say of itself may be something else
	rank    func(netip.Addr) (shared, first bool) // whether other gateways announce an address, and this one goes first
}

// openHost returns the host of a gateway with a TUN device, or one that leaves
// the machine alone. keep: what an earlier run left goes on carrying packets.
func openHost(b *board, cfg Config, wires hostWires, keep bool) (host, error) {
	local := cfg.LocalAddrs
	if cfg.Device != DeviceTUN {
		if local == nil && cfg.ListenPacket == nil {
			local = interfaceAddrs
		}
		return &quietHost{addrs: local}, nil
	}
	dir, ok := cfg.Store.(*DirStore)
	if !ok {
		return nil, errors.New("device tun: want a store in a directory, for the journal of host settings")
	}
	journal := filepath.Join(filepath.Clean(dir.Dir()), "hostnet.journal")
	net, err := hostnet.Open(hostnet.Config{Link: cfg.Interface, Journal: journal, Keep: keep, Logger: b.log})
	if err != nil {
		return nil, err
	}
	h := &kernelHost{board: b, wires: wires, keep: cfg.KeepHost, net: net, addrs: local, attached: attachments{dir: filepath.Dir(journal)}, leaks: newLeaks(cfg.Interface, b.log)}
	if err := h.attached.heal(b.log); err != nil {
		return nil, errors.Join(err, net.Close())
	}
	if h.fw, err = openFirewall(b, cfg, keep); err != nil {
		return nil, errors.Join(err, net.Close())
	}
	if err := h.look(); err != nil {
		return nil, errors.Join(err, h.close(false))
	}
	return h, nil
}

// kernelHost shapes the host through netlink and nftables.
type kernelHost struct {
	*board
	wires hostWires
	keep  bool // sysctls and nftables are left alone
	net   *hostnet.Host
	fw    *firewall
	addrs func() []netip.Addr
	inner innerPort

	attached attachments
	leaks    leaks
	own      ownAddresses

	mu     sync.Mutex // guards all below
	facts  hostnet.Facts
	wanted []Attachment
}

// look reads the facts again.
func (h *kernelHost) look() error {
	facts, err := h.net.Facts()
	if err != nil {
		return err
	}
	h.mu.Lock()
	h.facts = facts
	h.mu.Unlock()
	return nil
}

func (h *kernelHost) seen() hostnet.Facts {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.facts
}

func (h *kernelHost) candidates() []netip.Addr {
	if h.addrs != nil {
		return h.addrs()
	}
	return withoutAttached(h.seen(), h.attachedNow()).Candidates()
}

func (h *kernelHost) onLink(addr netip.Addr) bool {
	for _, i := range h.seen().Interfaces {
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

func (h *kernelHost) collision(p netip.Prefix) (netip.Prefix, string, bool) {
	r, collides := h.seen().Collision(p)
	if !collides {
		return netip.Prefix{}, "", false
	}
	return p, fmt.Sprintf("collides with %v on %s of this host", r.Prefix, r.Interface), true
}

func (h *kernelHost) keeps(addr netip.Addr, p netip.Prefix) bool { return h.seen().Keeps(addr, p) }

func (h *kernelHost) police(f policy.Filter) { h.fw.police(f) }

func (h *kernelHost) apply(ctx context.Context, want hostState) error {
	if err := h.look(); err != nil {
		return err
	}
	attached := h.attachedNow()
	errs := []error{h.attached.apply(ctx, h.log, attached, h.seen().IPv6)}
	if len(attached) > 0 { // they may have what is announced behind them
		if err := h.look(); err != nil {
			return errors.Join(append(errs, err)...)
		}
	}
	facts := h.seen()
	d := hostnet.Desired{MTU: want.mtu}
	if facts.IPv6 {
		d.Addresses = []netip.Prefix{netip.PrefixFrom(want.overlay, 128)}
		h.warn("ipv6", "")
	} else {
		h.warn("ipv6", "ipv6 is switched off on this host: overlay addresses and ipv6 prefixes do not work here; ipv4 does")
	}
	if own := overlaySource(facts, want.announced); own.IsValid() {
		d.Addresses = append(d.Addresses, netip.PrefixFrom(own, own.BitLen()))
	}
	v4, v6 := ownSources(facts, want.announced)
	for _, p := range want.routes {
		if p.Addr().Is6() && !facts.IPv6 {
			continue
		}
		source := v4
		if p.Addr().Is6() {
			source = v6
		}
		d.Routes = append(d.Routes, hostnet.Route{Prefix: p, Source: source, MTU: want.narrow[p]})
	}
	for _, r := range want.lan {
		if r.Prefix.Addr().Is4() || facts.IPv6 {
			d.LAN = append(d.LAN, hostnet.LANRoute(r))
		}
	}
	if !h.keep {
		h.forward(&d, facts, want)
	}
	errs = append(errs, h.hold(facts, want), h.net.Apply(ctx, d))
	h.leaks.mend(slices.Concat(want.routes, want.announced), append(slices.Clone(want.announced), d.Addresses...))
	rules := fw.Desired{MTU: want.mtu, Restrict: true, Prefixes: want.announced, Address: want.overlay, Attached: rules(attached), Ports: h.joined()}
	rules.Unjoined, rules.Policy = h.wires.hopped(), want.policy
	if h.standIn(facts, want.announced) && v4.IsValid() {
		rules.Source, rules.Guests, rules.Far = v4, guests(facts), firstOf4(want.routes)
	}
	h.fw.apply(rules)
	return errors.Join(errs...)
}

// forward asks for forwarding between the overlay and the interfaces behind
// which the announced prefixes are, or hosts that lead to parts of them.
func (h *kernelHost) forward(d *hostnet.Desired, facts hostnet.Facts, want hostState) {
	add := func(i hostnet.Interface) {
		if !slices.Contains(d.Forward, i.Name) {
			d.Forward = append(d.Forward, i.Name)
		}
	}
	for _, p := range want.announced {
		for _, i := range facts.InterfaceFor(p) {
			add(i)
		}
		d.Forward4 = d.Forward4 || p.Addr().Is4()
		d.Forward6 = d.Forward6 || p.Addr().Is6() && facts.IPv6
	}
	for _, r := range d.LAN {
		if i, err := facts.OnLink(r.Via); err == nil {
			add(i)
		}
	}
}

func (h *kernelHost) watch(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	wg.Go(func() { h.fw.watch(ctx) }) // ends with ctx
	return h.net.Watch(ctx, h.wires.changed)
}

func (h *kernelHost) close(restart bool) error {
	return errors.Join(h.fw.close(), h.attached.close(), h.net.Close(), h.leaks.close(restart))
}

// quietHost leaves the machine alone: its packets never meet the host's routes.
type quietHost struct {
	addrs func() []netip.Addr // nil: none
}

func (h *quietHost) candidates() []netip.Addr {
	if h.addrs == nil {
		return nil
	}
	return h.addrs()
}

// onLink reports true: without a look at the host's networks nothing is ruled out.
func (h *quietHost) onLink(netip.Addr) bool { return true }
func (h *quietHost) collision(netip.Prefix) (netip.Prefix, string, bool) {
	return netip.Prefix{}, "", false
}
func (h *quietHost) keeps(netip.Addr, netip.Prefix) bool    { return false }
func (h *quietHost) with(r []record.Route) []record.Route   { return r }
func (h *quietHost) police(policy.Filter)                   {}
func (h *quietHost) apply(context.Context, hostState) error { return nil }
func (h *quietHost) watch(ctx context.Context) error        { <-ctx.Done(); return nil }
func (h *quietHost) close(bool) error                       { return nil }

// direct reports whether this host is in a network with addr, has a way to it past the
// overlay, or a route of somebody else for it alone. No route of the overlay is longer
// than these.
func (h *kernelHost) direct(addr netip.Addr) bool {
	f := h.seen()
	return f.HasWay(addr) || f.Alone(addr)
}
