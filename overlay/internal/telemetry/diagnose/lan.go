package diagnose

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
)

// blocking are the checks whose warnings mean that a gateway may not forward between its LAN and the mesh.
var blocking = []string{
	router.CheckFirewall, router.CheckPolicyRouting, router.CheckForwarding, router.CheckReversePath, router.CheckConntrack, router.CheckLANLink,
	"apply", "membership", "impair",
}

const (
	// maxHosts bounds the LAN hosts that one run pings.
	maxHosts = 32
	// maxPrefixes bounds the routes in one command.
	maxPrefixes = 64
)

// lanHosts checks the return routes of the LAN hosts in the neighbour cache. Routers that this host uses are left out:
// the one to the internet is often in the LAN, and needs no route to the mesh for itself.
func (s *Service) lanHosts(ctx context.Context, up []*record.Record) (out Result) {
	facts := s.cfg.Host.Facts()
	neighbours, _ := s.cfg.Network.Neighbours(facts) // a gateway without them routes no LAN
	var hosts []netip.Addr
	for _, n := range neighbours {
		isRouter := slices.Contains(facts.Routers(), s.cfg.Map.ToLAN(n.Addr))
		if _, active := s.cfg.Site.Rank(n.Addr); active && !n.Failed && !isRouter && !s.isGateway(s.cfg.Map.ToLAN(n.Addr)) {
			hosts = append(hosts, n.Addr)
		}
	}
	slices.SortFunc(hosts, netip.Addr.Compare)
	if hosts = slices.Compact(hosts); len(hosts) > maxHosts {
		out.skip("the return routes of %d of %d LAN hosts: use meshd doctor --to HOST", len(hosts)-maxHosts, len(hosts))
		hosts = hosts[:maxHosts]
	}
	answers := each(hosts, func(host netip.Addr) bool { return s.echo(ctx, host, 0, smallTimeout/2) == nil })
	var answering []netip.Addr
	for i, host := range hosts {
		if answers[i] {
			answering = append(answering, host)
		}
	}
	s.returnRoutes(ctx, &out, up, answering)
	return out
}

// isGateway reports whether an address is an endpoint of a peer, such as the standby gateway of this site.
func (s *Service) isGateway(addr netip.Addr) bool {
	return slices.ContainsFunc(s.cfg.Registry.Members(), func(r *record.Record) bool {
		return peers.SameSite(r.Chain, s.cfg.Self.Chain()) && slices.ContainsFunc(r.Endpoints, func(e netip.AddrPort) bool { return e.Addr() == addr })
	})
}

// returnRoutes has a gateway of another site ping hosts that answer this gateway. A host that does not answer there,
// while this gateway's address in its network does, sends its replies elsewhere.
func (s *Service) returnRoutes(ctx context.Context, out *Result, up []*record.Record, hosts []netip.Addr) {
	if len(hosts) == 0 {
		return
	}
	at := slices.IndexFunc(up, func(r *record.Record) bool { // other organisations are not told the addresses of hosts
		return s.cfg.Registry.SameOrganisation(r) && !peers.SameSite(r.Chain, s.cfg.Self.Chain()) && !r.Chain.Certificate.Ephemeral && len(r.Routes) > 0
	})
	switch {
	case at < 0:
		out.skip("the return routes of LAN hosts: no other site of this organisation is up")
		return
	case len(s.warnings(blocking)) > 0:
		out.skip("the return routes of LAN hosts: fix the warnings about this host first")
		return
	}
	peer, own := up[at], make(map[netip.Addr]hostnet.HostRoute)
	targets := slices.Clone(hosts)
	for _, host := range hosts {
		if r, err := s.cfg.Network.Route(host); err == nil && r.Source.IsValid() {
			if own[host] = r; !slices.Contains(targets, r.Source) {
				targets = append(targets, r.Source)
			}
		}
	}
	states, err := s.pingFrom(ctx, peer, s.cfg.ACL.Pingable(ctx, peer.ID, targets))
	if err != nil {
		out.skip("the return routes of LAN hosts: %s was asked to ping them: %s", nameOf(peer), peerapi.Explain(err))
		return
	}
	var unknown []string
	for _, host := range hosts {
		switch r := own[host]; {
		case states[host] == cellUp:
		case states[host] != cellDown || states[r.Source] != cellUp:
			unknown = append(unknown, host.String())
		case len(out.Findings) < maxNamed:
			out.add(s.whyNoReply(peer, host, r)...)
		}
	}
	if len(unknown) > 0 {
		out.skip("the return route of %s: %s may not or cannot ping into that network", list(unknown), nameOf(peer))
	}
}

// whyNoReply explains why a host, to which this gateway has route r, does not answer a peer. A firewall that drops
// the host's own pings may still pass replies, so both causes are named then.
func (s *Service) whyNoReply(peer *record.Record, host netip.Addr, r hostnet.HostRoute) (found []finding.Finding) {
	if at := slices.IndexFunc(peer.Routes, func(r record.Route) bool { return r.Prefix.Addr().Is4() == host.Is4() && !r.Prefix.IsSingleIP() }); at >= 0 {
		remote := peer.Routes[at].Prefix.Addr().Next()
		if found = s.rulesIntoLAN(remote, host, 0, r); len(found) > 0 {
			return found
		}
		found = s.firewallRules(fw.Flow{In: r.Interface, Out: s.cfg.Interface, From: host, To: remote})
	}
	own := s.cfg.Self.Certificate()
	return append(found, s.repliesElsewhere(s.cfg.Map.ToLAN(host), s.nextHopFor(host, r), own.Gateway, nameOf(peer), own.Site))
}

// nextHopFor returns the address through which a host, to which this gateway has route r, must send to the mesh. It is
// the zero value if that is not known: behind a router, and at a site whose gateways share a virtual address.
func (s *Service) nextHopFor(host netip.Addr, r hostnet.HostRoute) netip.Addr {
	if shared, _ := s.cfg.Site.Rank(host); shared || r.NextHop.IsValid() {
		return netip.Addr{}
	}
	return s.cfg.Map.ToLAN(r.Source)
}

// pingFrom has a peer ping hosts, and a second time those that did not answer. It returns a state for each.
func (s *Service) pingFrom(ctx context.Context, peer *record.Record, hosts []netip.Addr) (map[netip.Addr]string, error) {
	states := make(map[netip.Addr]string)
	for try := 0; try < 2 && len(hosts) > 0; try++ {
		resp, err := s.ask(ctx, peer, peerapi.Request{Op: peerapi.OpHosts, Hosts: hosts})
		if err != nil {
			return nil, err
		}
		for _, c := range resp.Cells {
			states[c.Host] = c.State
		}
		hosts = slices.DeleteFunc(slices.Clone(hosts), func(host netip.Addr) bool { return states[host] != cellDown })
	}
	return states, nil
}

// repliesElsewhere describes a host of a site that answers its own gateway, but not a remote one.
func (s *Service) repliesElsewhere(host, nextHop netip.Addr, gateway, remote, site string) finding.Finding {
	f := finding.Finding{
		Check: "return-route",
		Cause: fmt.Sprintf("%v answers its gateway %s, but not %s: it sends its replies to another router, or its firewall accepts only its own network", host, gateway, remote),
		Fix:   "route the other sites' prefixes through " + gateway + " (or the site's virtual address): on that host, on its default router, or by DHCP option 121",
	}
	var prefixes []netip.Prefix
	for _, r := range s.cfg.Registry.Members() {
		for _, route := range r.Routes {
			if p := route.Prefix; r.Chain.Certificate.Site != site && p.Addr().Is4() == host.Is4() && !p.Contains(host) {
				prefixes = append(prefixes, p)
			}
		}
	}
	if len(prefixes) > 4*maxPrefixes { // Normalize is quadratic
		return f
	}
	var commands []string
	for _, p := range cidr.Normalize(prefixes) {
		commands = append(commands, finding.Command("ip", "route", "replace", p.String(), "via", nextHop.String()))
	}
	if nextHop.IsValid() && len(commands) > 0 && len(commands) <= maxPrefixes {
		f.Command, f.Host = strings.Join(commands, " && "), host.String()
	}
	return f
}
