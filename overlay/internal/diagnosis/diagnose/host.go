package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// The checks about a host at one end of a flow, or about its LAN.
const (
	checkHostDown     = "host-down"
	checkHostFirewall = "host-firewall"
	checkPortClosed   = "port-closed"
	checkReturnRoute  = "return-route"
	checkAsymmetric   = "asymmetric-routing"
	checkDuplicate    = "duplicate-address"
	checkRejected     = "rejected"
	checkTTL          = "low-ttl"
	checkNoAnswer     = "no-answer"
)

// lanFixes is gatewayFixes for the checks about a LAN.
var lanFixes = map[string]string{
	checkHostDown:     "check its address, its cable and that it runs",
	checkHostFirewall: "accept the flow in the firewall of that host",
	checkPortClosed:   "start the service, or let it listen on that address; a firewall of that host can also refuse in this way",
	checkReturnRoute: "route the other sites' prefixes through the gateway (or the site's virtual address): on that host, by DHCP option 121, or on its default router unless that router filters statefully. " +
		"In a cloud, turn off the source/destination check of the gateway's interface. With \"snat: true\" in the gateway's meshd.yaml, other sites reach the host without either",
	checkAsymmetric: "set \"snat: true\" in the gateway's meshd.yaml for connections from other sites; or give the host a route through the gateway; " +
		"or exempt the other sites' prefixes from the router's stateful filter",
	checkDuplicate: "give one of the two machines another address",
	checkTTL:       "raise the TTL on that host (net.ipv4.ip_default_ttl), or remove the rule that lowers it",
	checkRejected:  "look at the firewall and the routes of the machine that has sent the error",
	checkNoAnswer:  "capture the packets at the host, and at each router and firewall on the way",

	router.CheckMisrouted: router.FixMisrouted,
}

// fixAttachedRoutes replaces the fix of checkReturnRoute for an attached peer, and for a host behind that peer.
const fixAttachedRoutes = "reconnect an OpenVPN client, which gets its routes when it connects; with \"reconnectForRoutes: true\" the server does that for each new prefix. " +
	"Give another attached peer, and the hosts behind that peer, routes for the other sites' prefixes (WireGuard: also AllowedIPs)"

// neighbour is a host with the entry of its next hop in the neighbour cache.
type neighbour struct {
	flowtrace.Host
	static bool
}

func (n neighbour) resolved() bool { return n.MAC != hostnet.MAC{} }

// neighbour looks up a host of a LAN, by its address there.
func (s *Service) neighbour(addr netip.Addr, link string) neighbour {
	n := neighbour{Host: flowtrace.Host{Addr: addr, Hop: addr, Link: link}}
	if r, err := s.cfg.Network.Route(addr); err == nil {
		n.Own, n.Hop = s.cfg.Map.ToLAN(r.Source), cmp.Or(r.NextHop, addr)
	}
	entries, _ := s.cfg.Network.Neighbours(s.cfg.Host.Facts()) // without them no host is resolved
	for _, e := range entries {
		if e.Addr == n.Hop && e.Interface == link && !e.Failed {
			n.MAC, n.static = e.MAC, e.Static
		}
	}
	return n
}

// refusal describes an answer that is a TCP reset or an ICMP error.
func (c *crossing) refusal() []finding.Finding {
	reply, icmp, to := c.Fates[flowtrace.Reply].First, c.Fates[flowtrace.Error].First, c.Fates[flowtrace.Request].Last.To.Addr()
	var f finding.Finding
	switch fromHost := icmp.From.Addr() == to; {
	case c.answered() || reply.Kind == flowtrace.Other && icmp.Kind == flowtrace.Other:
		return nil
	case reply.Refused:
		f = found(checkPortClosed, "%v is reached, and refuses connections to TCP port %d", c.flow.To, c.flow.Port)
	case fromHost && icmp.Refused && c.flow.Protocol == "udp":
		f = found(checkPortClosed, "%v is reached, and answers that UDP port %d is unreachable", c.flow.To, c.flow.Port)
	case fromHost:
		f = found(checkHostFirewall, "%v is reached, and its firewall rejects the flow with ICMP type %d, code %d", c.flow.To, icmp.Type, icmp.Code)
	case c.interfaceWith(icmp.From.Addr()) != "": // ARP has failed
		return nil
	default:
		f = found(checkRejected, "%v, on the way to %v, rejects the flow with ICMP type %d, code %d", icmp.From.Addr(), c.flow.To, icmp.Type, icmp.Code)
	}
	return []finding.Finding{f}
}

// server returns why the destination, a host of this site, has not accepted the flow. mayPing says whether the source
// may ping the host, and so whether this gateway does it in the source's name.
func (c *crossing) server(ctx context.Context, mayPing bool) []finding.Finding {
	request := c.Fates[flowtrace.Request]
	if refusal := c.refusal(); c.answered() || len(refusal) > 0 || !request.Seen() || cmp.Or(request.Out, request.Routed, c.out) == "" {
		return refusal
	}
	resend := flowtrace.Request
	if c.flow.Protocol == "icmp" {
		resend = flowtrace.Other
	}
	return c.examine(ctx, request, c.out, resend, mayPing, c.flow.Protocol != "udp")
}

// unrouted reports whether a host of this site is in no connected subnet, and has no route but a default route that
// leads out of the site.
func (s *Service) unrouted(host netip.Addr) bool {
	if !s.inLAN(host) || s.subnetOf(host).IsValid() || s.interfaceWith(host) != "" {
		return false
	}
	r, err := s.cfg.Network.Route(host)
	for covering := range s.cfg.Host.Facts().Routes.Covering(cidr.Host(host)) { // the longest prefix comes first
		return covering.Prefix.Bits() == 0 && r.NextHop.IsGlobalUnicast() && !s.inLAN(r.NextHop)
	}
	return err != nil
}

// inLAN reports whether an address on this host's side of the mapping is in an announced network.
func (s *Service) inLAN(addr netip.Addr) bool {
	return slices.ContainsFunc(s.lans(), func(p netip.Prefix) bool { return p.Contains(s.cfg.Map.ToMesh(addr)) })
}

// client returns what keeps the source, a host of this site, from sending the flow to this gateway.
func (c *crossing) client(ctx context.Context) []finding.Finding {
	resend := flowtrace.Other
	if c.flow.Protocol == "tcp" && c.answered() {
		resend = flowtrace.Reply // which a host without the connection resets, unless its firewall drops it
	}
	return c.examine(ctx, c.Fates[flowtrace.Reply], c.in, resend, true, false)
}

// examine tests the host to which a packet was sent without an answer. must says that a healthy host would have answered.
func (c *crossing) examine(ctx context.Context, sent flowtrace.Fate, link string, resend flowtrace.Kind, mayPing, must bool) []finding.Finding {
	n := c.neighbour(sent.Last.To.Addr(), cmp.Or(sent.Out, sent.Routed, link))
	if n.Resend = resend; mayPing {
		n.Remote = sent.Last.From.Addr()
	}
	if !n.Own.IsValid() {
		return nil
	}
	answers, err := c.cfg.Network.Examine(ctx, c.config, []flowtrace.Host{n.Host})
	if err != nil {
		return nil
	}
	c.clientPings = link == c.in && answers[0].Remote
	f := c.explainHost(n, answers[0], sent.Out != "", must)
	if f.Check == "" {
		return nil
	}
	if !answers[0].Remote && !answers[0].AsksForRemote {
		f = c.withKnownCause(ctx, f, n.Addr, n.Link)
	}
	return []finding.Finding{f}
}

// explainHost describes the answers of a host. left says that the packet of the flow has left the interface.
func (s *Service) explainHost(n neighbour, a flowtrace.Answers, left, must bool) (none finding.Finding) {
	name, host, silent := s.name(), n.Addr.String(), !a.Own && !a.Remote && !a.Resent
	hop := host
	if n.Hop != n.Addr {
		hop = fmt.Sprintf("%v, the router towards %v,", n.Hop, n.Addr)
	}
	switch {
	case !a.Sent:
		return found(checkTrafficControl, "no packet of %s for %s leaves %s: the interface is down, or a tc filter or the qdisc drops the packets", name, host, n.Link)
	case len(a.ARP) > 1:
		return found(checkDuplicate, "%v and %v both answer ARP for %v in the LAN of %s", a.ARP[0], a.ARP[1], n.Hop, name)
	case len(a.ARP) == 1 && n.resolved() && n.MAC != a.ARP[0] && (n.static || silent):
		f := found(checkNeighbour, "the ARP cache of %s has %v for %v, but %v answers for that address", name, n.MAC, n.Hop, a.ARP[0])
		f.Command = finding.Command("ip", "neighbour", "del", n.Hop.String(), "dev", n.Link)
		return f
	case len(a.ARP) == 1 && !n.resolved():
		return found(checkNeighbour, "%s answers ARP on %s, but the kernel of %s does not resolve that address", hop, n.Link, name)
	case !left || silent && len(a.ARP) == 0 && n.resolved() && n.Hop.Is4():
		if n.Hop != n.Addr {
			return found(checkNextHop, "%s routes %s through %v, which does not answer ARP or neighbour discovery on %s", name, host, n.Hop, n.Link)
		}
		return found(checkHostDown, "%s does not answer ARP or neighbour discovery on %s of %s", hop, n.Link, name)
	case a.Remote && a.Resent && a.Back != a.Direct:
		return found(checkAsymmetric, "asymmetric routing: %s sends packets to %s directly, but the host sends those for %v through the router %v. "+
			"Pings come back that way and the flow does not, although the host answers it from %v: a stateful router drops flows of which it sees one direction",
			name, host, n.Remote, a.Back, n.Own)
	case a.AsksForRemote && !a.Remote:
		f := found(checkReturnRoute, "%s asks by ARP for %v instead of sending to %s: its netmask is too short, or a route lacks its next hop", host, n.Remote, name)
		f.Fix = "correct the netmask or that route on the host"
		return f
	case !a.Remote && n.Remote.IsValid() && !silent:
		return found(checkReturnRoute, "%s answers its gateway %s, but no reply to packets from %v comes back: the host or its router sends the replies elsewhere, "+
			"or a filter in the LAN or on the host drops them, as a stateful router does with asymmetric routing", host, name, n.Remote)
	case a.Resent && !a.Remote:
		return found(checkReturnRoute, "%s answers the flow from the address of its gateway %s, but no reply to the other site comes back", host, name)
	case a.Resent:
		return found(checkHostFirewall, "%s answers the flow from %v, and pings from %v, but not the flow from there: a firewall on the host or in front of it drops the flow", host, n.Own, n.Remote)
	case !must || a.Remote && n.Resend == flowtrace.Other:
		return none
	case !silent:
		return found(checkHostFirewall, "the flow leaves %s for %s, which answers pings but not the flow: a firewall on the host or in front of it drops the flow", name, host)
	case len(a.ARP) == 1 && n.Hop == n.Addr:
		return found(checkHostFirewall, "the flow leaves %s for %s, which answers ARP and nothing else: its firewall drops the packets, or it has a wrong ARP entry for %v", name, host, n.Own)
	}
	return found(checkNoAnswer, "the flow leaves %s through %s for the next hop %v, and neither the flow nor a ping is answered", name, n.Link, n.Hop)
}

// interfaceWith returns the interface of this host that has an address, or "".
func (s *Service) interfaceWith(addr netip.Addr) string {
	for _, i := range s.cfg.Host.Facts().Interfaces {
		if slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool { return a.Prefix.Addr() == s.cfg.Map.ToLAN(addr) }) {
			return i.Name
		}
	}
	return ""
}

// subnetOf returns the directly connected subnet with an address of a LAN, or the zero value.
func (s *Service) subnetOf(addr netip.Addr) netip.Prefix {
	link, _ := s.cfg.Host.Facts().OnLink(addr) // an error has no addresses
	for _, a := range link.Addresses {
		if a.Prefix.Masked().Contains(addr) {
			return a.Prefix.Masked()
		}
	}
	return netip.Prefix{}
}

// linkTo returns the interface behind which an address should be, whatever foreign routes say; "" for this host.
// Only within the prefix of an attached peer does a longer route count, because that prefix can summarise this host's LANs.
func (s *Service) linkTo(addr netip.Addr) string {
	model := s.cfg.Reconciler.Site()
	switch at := model.Locate(addr); {
	case at.Kind == site.Gateway && at.Member.ID == s.cfg.Self.ID:
		return ""
	case at.Interface != "" && !s.cfg.Host.Facts().HasLongerRoute(addr, at.Prefix):
		return at.Interface
	}
	_, routed := s.peerFor(addr)
	link, notOnLink := s.cfg.Host.Facts().OnLink(s.cfg.Map.ToLAN(addr))
	r, noRoute := s.cfg.Network.Route(addr)
	switch own, _ := s.cfg.Registry.Get(s.cfg.Self.ID); {
	case addr == s.cfg.Self.Overlay || s.interfaceWith(addr) != "":
		return ""
	case notOnLink == nil && (!routed || r.Interface != s.cfg.Interface):
		return link.Name
	case routed || (own == nil || !announces(own, addr).IsValid()) && s.announcer(addr) != nil:
		return s.cfg.Interface
	case noRoute != nil:
		for _, uplink := range s.cfg.Host.Facts().Uplinks() {
			if uplink.SourceSpecific && uplink.Prefix.Contains(addr) && s.exitsTo(addr) {
				return uplink.Interface
			}
		}
		return noInterface
	}
	return r.Interface
}

// noInterface stands for the interface of a LAN to which this host has no route.
const noInterface = "the LAN's interface"
