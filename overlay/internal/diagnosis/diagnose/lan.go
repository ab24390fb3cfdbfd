package diagnose

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// blockingChecks are the checks whose warnings mean that a gateway may fail to forward between its LAN and the mesh.
var blockingChecks = []check.Check{
	check.ForeignFirewall, check.PolicyRouting, check.Forwarding, check.RPFilter, check.Conntrack, check.LAN,
	check.Apply, check.Membership, check.Impair,
}

const (
	// maxHosts bounds the LAN hosts that one run pings.
	maxHosts = 32
	// maxPrefixes bounds the routes in one command.
	maxPrefixes = 64
)

// A LAN host must send its packets for other sites to the gateway. To test that return route, the gateway pings the host
// twice: from its own address, and from an address of another site. A host that answers only the first ping sends its
// replies for other sites elsewhere. The finding then has the commands that add the routes on that host.

// knownHosts returns the sorted mesh addresses of the hosts in the neighbour cache for which this gateway is the active
// gateway. It leaves out the gateways of this site, and the routers that this host uses. The router to the internet is
// often in the LAN, and needs no route to the mesh for itself.
func (s *Service) knownHosts() (hosts []netip.Addr) {
	facts := s.cfg.Host.Facts()
	neighbours, _ := s.cfg.Network.Neighbours(facts) // a gateway without a neighbour cache routes no LAN
	routers := facts.Routers()
	for _, n := range neighbours {
		host := s.cfg.Map.ToMesh(n.Addr)
		if _, active := s.cfg.Site.Rank(host); active && !n.Failed && !slices.Contains(routers, n.Addr) && !s.isGateway(n.Addr) {
			hosts = append(hosts, host)
		}
	}
	slices.SortFunc(hosts, netip.Addr.Compare)
	return slices.Compact(hosts)
}

// lanHosts checks the return routes of knownHosts.
func (s *Service) lanHosts(ctx context.Context, up []*record.Record) (out Diagnosis) {
	hosts := s.knownHosts()
	if len(hosts) > maxHosts {
		out.skip("the return routes of %d of %d LAN hosts: use meshd doctor --to HOST", len(hosts)-maxHosts, len(hosts))
		hosts = hosts[:maxHosts]
	}
	// Each address family needs its own address of another site.
	for _, is6 := range []bool{false, true} {
		s.returnRoutes(ctx, &out, up, slices.DeleteFunc(slices.Clone(hosts), func(a netip.Addr) bool { return a.Is6() != is6 }))
	}
	return out
}

// duplicates looks for another machine that uses an address of this gateway, and so takes the replies of LAN hosts. It
// sends an ARP probe (RFC 5227) for each IPv4 address of this gateway in its LANs.
func (s *Service) duplicates(ctx context.Context, _ []*record.Record) Diagnosis {
	return s.duplicatesOn(ctx, "")
}

// duplicatesOn is duplicates for one interface, or for all interfaces if link is empty.
func (s *Service) duplicatesOn(ctx context.Context, link string) (out Diagnosis) {
	var own []flowtrace.Host   // the ARP probes, which have the sender address 0.0.0.0
	var subnets []netip.Prefix // the subnet of each probed address
	for _, i := range s.cfg.Host.Facts().Interfaces {
		if link != "" && i.Name != link {
			continue
		}
		for _, a := range i.Addresses {
			if addr := a.Prefix.Addr(); addr.Is4() && !i.Ours && s.inLAN(addr) && len(own) < maxNamed {
				own = append(own, flowtrace.Host{Link: i.Name, Hop: addr, Own: netip.IPv4Unspecified()})
				subnets = append(subnets, a.Prefix.Masked())
			}
		}
	}
	answers := func(h flowtrace.Host) bool {
		answered, _ := s.cfg.Network.Solicit(ctx, []flowtrace.Host{h}) // lanHosts reports a missing packet socket
		return answered[h.Link]
	}
	for i, answered := range inParallel(own, answers) {
		// An ARP proxy answers for any address. Only such a proxy also answers for the network address of the subnet.
		control := own[i]
		control.Hop = subnets[i].Addr()
		if answered && !answers(control) {
			out.add(newFinding(check.DuplicateAddress, "another machine on %s answers ARP for %v, which is an address of %s",
				own[i].Link, own[i].Hop, s.name()))
		}
	}
	return out
}

// withKnownCause replaces a finding about the missing replies of a host if this gateway knows which machine gets
// those replies: the standby, or a machine with this gateway's address. host is an address in the LAN on link.
func (s *Service) withKnownCause(ctx context.Context, f finding.Finding, host netip.Addr, link string) finding.Finding {
	if !slices.Contains([]check.Check{check.ReturnRoute, check.HostFirewall, check.NoAnswer, check.Routing}, f.Check) {
		return f
	}
	if f.Check == check.ReturnRoute && cidr.CoveredBy(cidr.Host(s.cfg.Map.ToMesh(host)), s.cfg.Host.RoutedToStandby()) {
		return newFinding(check.StandbyForwarding,
			"the replies of %v do not reach the active gateway %s: hosts of that LAN send their packets for other sites to the standby gateway",
			host, s.name())
	}
	if host.Is4() && link != "" {
		if duplicates := s.duplicatesOn(ctx, link).Findings; len(duplicates) > 0 {
			return duplicates[0]
		}
	}
	return f
}

// isGateway reports whether an address is an endpoint of a gateway of this site, such as the standby gateway.
func (s *Service) isGateway(addr netip.Addr) bool {
	hasAddr := func(e netip.AddrPort) bool { return e.Addr() == addr }
	return slices.ContainsFunc(s.cfg.Registry.Members(), func(r *record.Record) bool {
		return peers.SameSite(r.Chain, s.cfg.Self.Chain()) && slices.ContainsFunc(r.Endpoints, hasAddr)
	})
}

// returnRoutes pings hosts of one address family from this gateway's address, and from an address of another site. It adds
// a finding to out for each host whose replies to the other site are missing, or whose ARP entry here is wrong.
func (s *Service) returnRoutes(ctx context.Context, out *Diagnosis, up []*record.Record, hosts []netip.Addr) {
	masqueraded := s.cfg.Reconciler.Site().Masqueraded() // in SNAT mode a host needs no return route
	hosts = slices.DeleteFunc(hosts, func(a netip.Addr) bool { return cidr.CoveredBy(cidr.Host(a), masqueraded) })
	if len(hosts) == 0 {
		return
	}
	remote := s.remoteHost(up, hosts[0])
	if !remote.IsValid() {
		out.skip("the return routes of %v and the other LAN hosts: no other site with such addresses is up", hosts[0])
		return
	}
	var neighbours []neighbour
	var examined []flowtrace.Host
	for _, host := range hosts {
		n := s.neighbour(s.cfg.Map.ToLAN(host), s.linkTo(host))
		n.Remote = remote
		neighbours = append(neighbours, n)
		examined = append(examined, n.Host)
	}
	config := flowtrace.Config{Probe: flowtrace.Probe{Protocol: "icmp", Token: newToken()}, IPv6: remote.Is6(), Link: s.cfg.Interface}
	answers, err := s.cfg.Network.Examine(ctx, config, examined)
	if err != nil {
		out.skip("the return routes of LAN hosts: %v", err)
	}
	for i, a := range answers {
		const left, mustAnswer = true, false // there is no flow whose packets could be missing
		f := s.explainHost(neighbours[i], a, left, mustAnswer)
		relevant := f.Check == check.ReturnRoute || f.Command != "" // only the finding of a wrong ARP entry has a command
		if relevant && len(out.Findings) < maxNamed {
			out.add(s.withOwnRoutes(f, hosts[i]))
		}
	}
}

// withOwnRoutes completes a finding about a host of this site with the routes that the host needs; see withRoutes. If the
// site has another gateway that may get the replies, it turns a finding about missing replies into a note.
func (s *Service) withOwnRoutes(f finding.Finding, host netip.Addr) finding.Finding {
	if shared, _ := s.cfg.Site.Rank(host); shared && f.Check == check.ReturnRoute {
		f.Note = true
		f.Cause += "; or they go to the site's other gateway"
	}
	if f.Check == check.ReturnRoute && s.cfg.Reconciler.Site().Locate(host).Kind == site.AttachedPeer {
		f.Fix = fixAttachedRoutes
		return f
	}
	r, _ := s.cfg.Network.Route(host) // without a route there is no next hop
	return s.withRoutes(f, s.cfg.Map.ToLAN(host), s.nextHopFor(host, r), s.cfg.Self.Certificate().Site)
}

// nextHopFor returns the next hop that a host must use for the mesh, given this gateway's route r to that host. It returns
// the zero value if the next hop is not known: behind a router, and at a site whose gateways share a virtual address.
func (s *Service) nextHopFor(host netip.Addr, r hostnet.HostRoute) netip.Addr {
	if shared, _ := s.cfg.Site.Rank(host); shared || r.NextHop.IsValid() {
		return netip.Addr{}
	}
	return s.cfg.Map.ToLAN(r.Source)
}

// withRoutes adds a command to a finding about the return route of a host at the site siteName. The command, to be run on
// that host, routes the prefixes of all other sites through nextHop. The finding stays unchanged if nextHop is not known,
// or if there are too many prefixes.
func (s *Service) withRoutes(f finding.Finding, host, nextHop netip.Addr, siteName string) finding.Finding {
	if f.Check != check.ReturnRoute && f.Check != check.AsymmetricRouting {
		return f
	}
	var prefixes []netip.Prefix
	for _, r := range s.cfg.Registry.Members() {
		for _, route := range r.Routes {
			if p := route.Prefix; r.Chain.Certificate.Site != siteName && p.Addr().Is4() == host.Is4() && !p.Contains(host) {
				prefixes = append(prefixes, p)
			}
		}
	}
	if len(prefixes) > 4*maxPrefixes { // cidr.Normalize, which merges the prefixes, takes quadratic time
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
