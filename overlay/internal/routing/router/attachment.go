package router

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/mtu"
)

// validateAttachments reports every error in the list. mesh is the name of the overlay interface.
func validateAttachments(list []site.Attachment, mesh string) error {
	var errs []error
	for i, a := range list {
		fail := func(format string, args ...any) {
			errs = append(errs, fmt.Errorf("attachment %q: "+format, append([]any{a.Interface}, args...)...))
		}
		if a.Interface == "" || len(a.Interface) > 15 || strings.ContainsAny(a.Interface, "/: \t\n*") {
			fail("not the name of an interface")
		}
		if a.Interface == mesh || slices.ContainsFunc(list[:i], func(b site.Attachment) bool { return b.Interface == a.Interface }) {
			fail("interface is in use")
		}
		outOfRange := a.MTU < 576 || a.MTU > mtu.Max
		tooLowForIPv6 := slices.ContainsFunc(a.Local, netip.Addr.Is6) && a.MTU < mtu.Min
		if outOfRange || tooLowForIPv6 {
			fail("mtu %d: want 576 to %d, with ipv6 at least %d", a.MTU, mtu.Max, mtu.Min)
		}
		if a.ClampMTU != 0 && (a.ClampMTU < 576 || a.ClampMTU > a.MTU) {
			fail("clamp to mtu %d: want 576 to %d", a.ClampMTU, a.MTU)
		}
		if a.HostTunnel != nil && (a.ClampMTU != 0 || len(a.Peers) > 0) {
			fail("a host tunnel has no clamp and no peers")
		}
		for _, addr := range slices.Concat(a.Local, a.Peers) {
			malformed := !addr.IsValid() || addr.Is4In6() || addr.Zone() != ""
			notUnicast := addr.IsUnspecified() || addr.IsMulticast()
			if malformed || notUnicast {
				fail("address %v: want that of one host", addr)
			}
		}
		for peer, source := range a.PeerSources {
			if !slices.Contains(a.Peers, peer) || source.BitLen() != peer.BitLen() || !source.IsGlobalUnicast() {
				fail("source %v for %v: want a unicast address for one of the peers, of the same family", source, peer)
			}
		}
		for _, p := range a.Prefixes {
			if !p.IsValid() || p.Addr().Is4In6() || p != p.Masked() {
				fail("prefix %v: want a prefix without host bits", p)
			}
		}
	}
	return errors.Join(errs...)
}

// desiredOf returns the configuration of an attached interface. Each remote end of the tunnel (a.Peers) gets a host route,
// which has the effect of a point-to-point address.
//
// own are this host's announced addresses. They are the source of the host's packets if the interface has no address of the
// family. exported are the prefixes that a routing daemon is to redistribute. ipv6 says that the host has IPv6.
func desiredOf(a site.Attachment, own []netip.Addr, exported []netip.Prefix, ipv6 bool) hostnet.Desired {
	d := hostnet.Desired{MTU: a.MTU}
	source := func(p netip.Prefix) netip.Addr {
		for _, addr := range slices.Concat(a.Local, own) {
			if addr.BitLen() == p.Addr().BitLen() {
				return addr
			}
		}
		return netip.Addr{}
	}
	for _, addr := range a.Local {
		if addr.Is4() || ipv6 {
			d.Addresses = append(d.Addresses, cidr.Host(addr))
		}
	}
	var peerRoutes []netip.Prefix
	for _, addr := range a.Peers {
		if !slices.Contains(a.Prefixes, cidr.Host(addr)) {
			peerRoutes = append(peerRoutes, cidr.Host(addr))
		}
	}
	for _, p := range slices.Concat(peerRoutes, a.Prefixes) {
		if p.Addr().Is4() || ipv6 {
			// The route of a single remote host, such as a phone, may lie within the subnet of a LAN.
			isGuest := slices.Contains(a.Prefixes, p) && p.IsSingleIP()
			d.Routes = append(d.Routes, hostnet.Route{Prefix: p, Source: source(p), Guest: isGuest, Export: slices.Contains(exported, p)})
		}
	}
	return d
}

// proxies returns the proxy ARP and NDP entries for attached hosts that have an address of a LAN, as phones often do.
// A host whose route was refused gets no entry, because its address is that of this host or of a router.
func proxies(f hostnet.Facts, list []site.Attachment) (out []hostnet.Proxy) {
	for _, a := range list {
		for _, p := range a.Prefixes {
			if !p.IsSingleIP() || a.HostTunnel != nil {
				continue
			}
			lan, err := f.OnLink(p.Addr())
			// The address must be in a connected subnet, and its route must lead to the attached interface.
			if err == nil && slices.ContainsFunc(f.InterfaceFor(p), func(i hostnet.Interface) bool { return i.Name == a.Interface }) {
				out = append(out, hostnet.Proxy{Addr: p.Addr(), Link: lan.Name})
			}
		}
	}
	return out
}

// attachments configures the attached interfaces. Not safe for concurrent use.
type attachments struct {
	dir   string // the state directory, which has a journal for each interface
	log   *slog.Logger
	mesh  *hostnet.Host            // configures the overlay interface; may be nil
	hosts map[string]*hostnet.Host // one for each configured interface, by name; host tunnels have none

	// remotes has the outer address of the peer of each host tunnel. An entry stays until its interface is gone, because
	// the tunnel's routes stay as long.
	remotes map[string]netip.Addr
	// configured has each host tunnel with all routes that it has had in its Revision.
	configured map[string]site.HostTunnel
}

const (
	journalPrefix = "hostnet-"
	journalSuffix = ".journal"
)

// cleanUp rolls back the journals of a run that was killed, because their interfaces may not be attached again.
func (a *attachments) cleanUp() error {
	journals, err := filepath.Glob(filepath.Join(a.dir, journalPrefix+"*"+journalSuffix))
	if err != nil {
		return err
	}
	var errs []error
	for _, path := range journals {
		link := strings.TrimSuffix(strings.TrimPrefix(filepath.Base(path), journalPrefix), journalSuffix)
		h, err := a.open(link)
		if err == nil {
			err = h.Close()
		}
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

// open returns the hostnet.Host that configures an attached interface. Closing that Host restores the interface.
func (a *attachments) open(name string) (*hostnet.Host, error) {
	return hostnet.Open(hostnet.Config{
		Link:         name,
		Journal:      filepath.Join(a.dir, journalPrefix+name+journalSuffix),
		AllowBadDisk: true,
		Beside:       a.mesh,
		Logger:       a.log.With("interface", name),
	})
}

// apply configures the wanted interfaces and restores the others. It continues after errors.
// desiredOf explains the last three parameters.
func (a *attachments) apply(ctx context.Context, want []site.Attachment, own []netip.Addr, exported []netip.Prefix, ipv6 bool) error {
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(a.hosts)) {
		if !slices.ContainsFunc(want, func(w site.Attachment) bool { return w.Interface == name && w.HostTunnel == nil }) {
			errs = append(errs, a.hosts[name].Close())
			delete(a.hosts, name)
		}
	}
	errs = append(errs, a.applyHostTunnels(ctx, want))
	for _, w := range want {
		if w.HostTunnel != nil {
			continue
		}
		h := a.hosts[w.Interface]
		if h == nil {
			var err error
			if h, err = a.open(w.Interface); err != nil {
				errs = append(errs, err)
				continue
			}
			a.hosts[w.Interface] = h
		}
		if err := h.Apply(ctx, desiredOf(w, own, exported, ipv6)); err != nil {
			errs = append(errs, fmt.Errorf("attachment %s: %w", w.Interface, err))
		}
	}
	return errors.Join(errs...)
}

// applyHostTunnels configures the host tunnels. The routes around them come first, so that no tunnel gets its own packets.
func (a *attachments) applyHostTunnels(ctx context.Context, want []site.Attachment) error {
	tunnels := make(map[string]site.HostTunnel)
	for _, w := range want {
		if w.HostTunnel != nil {
			tunnels[w.Interface] = *w.HostTunnel
		}
	}
	if len(tunnels)+len(a.remotes) == 0 {
		return nil
	}
	facts, err := a.mesh.Facts()
	if err != nil {
		return err
	}
	var around []hostnet.BypassRoute
	remotes := make(map[string]netip.Addr)
	for name, remote := range a.remotes {
		_, exists := facts.Interface(name)
		if _, wanted := tunnels[name]; exists && !wanted {
			_, routes := facts.PlanTunnel(name, site.HostTunnel{Remote: remote})
			around = append(around, routes...)
			remotes[name] = remote
		}
	}
	for name, t := range tunnels {
		through, routes := facts.PlanTunnel(name, t)
		around = append(around, routes...)
		remotes[name] = t.Remote
		t.Routes = through
		tunnels[name] = t
	}
	a.remotes = remotes
	errs := []error{a.mesh.SetAroundTunnels(ctx, around)}
	for _, name := range slices.Sorted(maps.Keys(tunnels)) {
		t, before := tunnels[name], a.configured[name]
		errs = append(errs, hostnet.ConfigureTunnel(name, t))
		unlisted := slices.DeleteFunc(before.Routes, func(r site.TunnelRoute) bool { return slices.Contains(t.Routes, r) })
		if t.Revision == before.Revision {
			t.Routes = slices.Concat(t.Routes, unlisted)
		} else {
			errs = append(errs, hostnet.RemoveTunnelRoutes(name, unlisted))
			t.Routes = slices.Clone(t.Routes)
		}
		tunnels[name] = t
	}
	a.configured = tunnels
	return errors.Join(errs...)
}

func (a *attachments) close() error {
	var errs []error
	for _, h := range a.hosts {
		errs = append(errs, h.Close())
	}
	clear(a.hosts)
	return errors.Join(errs...)
}

// attachedRules returns the interfaces as the nftables table needs them.
func (h *kernel) attachedRules(list []site.Attachment) []fw.Attached {
	var out []fw.Attached
	for _, a := range list {
		rules := fw.Attached{Link: a.Interface, MTU: cmp.Or(a.ClampMTU, a.MTU)}
		if a.HostTunnel != nil {
			rules.Host = fw.HostTunnel{
				Enabled:   true,
				Isolated:  len(a.Prefixes) == 0,
				Forwards4: h.net.ForwardsForOthers(a.Interface, everywhere[0]),
				Forwards6: h.net.ForwardsForOthers(a.Interface, everywhere[1]),
			}
		}
		out = append(out, rules)
	}
	return out
}

// meshOnly returns the interfaces on which no other program has enabled forwarding for an address family. The firewall lets
// the packets from these interfaces reach only the mesh and its prefixes, so that the forwarding which this gateway enables
// opens no other path. family is 0.0.0.0/0 or ::/0.
//
// The result is empty without a host tunnel, because only a gateway with a host tunnel promises that the host forwards as it
// did before.
func (h *kernel) meshOnly(list []site.Attachment, facts hostnet.Facts, family netip.Prefix) (links []string) {
	if !slices.ContainsFunc(list, func(a site.Attachment) bool { return a.HostTunnel != nil }) {
		return nil
	}
	for _, i := range withoutAttached(facts, list).Interfaces {
		hasAddress := slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool { return a.Prefix.Addr().IsGlobalUnicast() })
		isPort := i.Lower && !hasAddress // bridge ports come and go with containers, and their packets count as the bridge's
		if i.Ours || i.Loopback || isPort {
			continue
		}
		if !h.net.ForwardsForOthers(i.Name, family) {
			links = append(links, i.Name)
		}
	}
	return links
}

// withoutAttached leaves out the attached interfaces: a tunnel to a router is neither an uplink nor a LAN.
func withoutAttached(f hostnet.Facts, list []site.Attachment) hostnet.Facts {
	f.Interfaces = slices.DeleteFunc(slices.Clone(f.Interfaces), func(i hostnet.Interface) bool {
		return slices.ContainsFunc(list, func(a site.Attachment) bool { return a.Interface == i.Name })
	})
	return f
}

func (h *kernel) CheckAttachments(list []site.Attachment) error {
	return validateAttachments(list, h.cfg.Interface)
}

// attachments returns the interfaces that Apply has begun to configure.
func (h *kernel) attachments() []site.Attachment {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.wanted
}
