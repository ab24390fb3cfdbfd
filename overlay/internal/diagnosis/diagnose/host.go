package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// When a LAN host does not answer a flow, its gateway examines the host. The gateway sends an ARP request, a ping from its
// own address, a ping from an address of another site, and a packet of the flow from its own address. The pattern of the
// answers shows the cause. For example, a host that answers the gateway's own ping, but not the ping from the other site,
// lacks a return route. A host that answers both pings, but not the flow, has a firewall that drops the flow.

// lanChecks are the checks about a host at one end of a flow, or about its LAN.
var lanChecks = []check.Check{
	check.HostDown, check.HostFirewall, check.PortClosed, check.ReturnRoute, check.AsymmetricRouting, check.DuplicateAddress,
	check.LowTTL, check.Rejected, check.NoAnswer, check.StandbyForwarding,
}

// fixAttachedRoutes replaces the fix of check.ReturnRoute for an attached peer, and for a host behind that peer.
const fixAttachedRoutes = "reconnect an OpenVPN client, which gets its routes when it connects; with \"reconnectForRoutes: true\" the server does that for each new prefix. " +
	"Give another attached peer, and the hosts behind that peer, routes for the other sites' prefixes (WireGuard: also AllowedIPs)"

// neighbour is a LAN host, with the entry of the neighbour cache (ARP or NDP) for its next hop. Addr is the host, and Hop
// is the host or the router towards the host. Own is this gateway's address, and Remote is an address of another site.
type neighbour struct {
	flowtrace.Host
	static bool // the cache entry is static
}

func (n neighbour) resolved() bool { return n.MAC != hostnet.MAC{} }

// neighbour looks up the route and the neighbour cache entry for a host on link. addr is the host's address in its LAN.
func (s *Service) neighbour(addr netip.Addr, link string) neighbour {
	n := neighbour{Host: flowtrace.Host{Addr: addr, Hop: addr, Link: link}}
	if r, err := s.cfg.Network.Route(addr); err == nil {
		n.Own = s.cfg.Map.ToLAN(r.Source)
		n.Hop = cmp.Or(r.NextHop, addr)
	}
	entries, _ := s.cfg.Network.Neighbours(s.cfg.Host.Facts()) // after an error, the host counts as unresolved
	for _, e := range entries {
		if e.Addr == n.Hop && e.Interface == link && !e.Failed {
			n.MAC, n.static = e.MAC, e.Static
		}
	}
	return n
}

// refusal returns a finding if the flow was answered with a TCP reset or an ICMP error.
func (c *crossing) refusal() []finding.Finding {
	reply, icmp := c.Fates[flowtrace.Reply].First, c.Fates[flowtrace.Error].First
	noAnswer := reply.Kind == flowtrace.Other && icmp.Kind == flowtrace.Other // Other means that no such packet was seen
	fromHost := icmp.From.Addr() == c.Fates[flowtrace.Request].Last.To.Addr()
	var f finding.Finding
	switch {
	case c.answered() || noAnswer:
		return nil
	case reply.Refused:
		f = newFinding(check.PortClosed, "%v is reached, and refuses connections to TCP port %d", c.flow.To, c.flow.Port)
	case fromHost && icmp.Refused && c.flow.Protocol == "udp":
		f = newFinding(check.PortClosed, "%v is reached, and answers that UDP port %d is unreachable", c.flow.To, c.flow.Port)
	case fromHost:
		f = newFinding(check.HostFirewall, "%v is reached, and its firewall rejects the flow with ICMP type %d, code %d",
			c.flow.To, icmp.Type, icmp.Code)
	case c.interfaceWith(icmp.From.Addr()) != "": // this gateway has sent the error itself, because ARP has failed
		return nil
	default:
		f = newFinding(check.Rejected, "%v, on the way to %v, rejects the flow with ICMP type %d, code %d",
			icmp.From.Addr(), c.flow.To, icmp.Type, icmp.Code)
	}
	return []finding.Finding{f}
}

// examineServer returns why the destination, a host of this site, has not accepted the flow. mayPing says whether the
// source may ping the host. Only then does this gateway ping the host from the source's address.
func (c *crossing) examineServer(ctx context.Context, mayPing bool) []finding.Finding {
	request := c.Fates[flowtrace.Request]
	refusal := c.refusal()
	toThisHost := cmp.Or(request.Out, request.Routed, c.out) == "" // the requests need no outgoing interface
	if c.answered() || len(refusal) > 0 || !request.Seen() || toThisHost {
		return refusal
	}
	resend := flowtrace.Request
	if c.flow.Protocol == "icmp" {
		resend = flowtrace.Other // the examination sends pings in any case
	}
	mustAnswer := c.flow.Protocol != "udp" // a UDP service need not reply
	return c.examine(ctx, request, c.out, resend, mayPing, mustAnswer)
}

// examineClient returns what keeps the source, a host of this site, from sending the flow to this gateway.
func (c *crossing) examineClient(ctx context.Context) []finding.Finding {
	resend := flowtrace.Other // by default, send only pings
	if c.flow.Protocol == "tcp" && c.answered() {
		resend = flowtrace.Reply // a host answers an unexpected SYN-ACK with a reset, unless its firewall drops the SYN-ACK
	}
	const mayPing, mustAnswer = true, false // a client need not answer the replies to a flow that it has not sent itself
	return c.examine(ctx, c.Fates[flowtrace.Reply], c.in, resend, mayPing, mustAnswer)
}

// examine tests a LAN host that has not answered the packets in sent, and returns at most one finding.
//
// link is the expected interface towards the host. resend is the kind of packet that the test repeats from this gateway's
// address. mayPing permits a ping from the source address of sent. mustAnswer says that a healthy host would have answered
// the packets in sent.
func (c *crossing) examine(
	ctx context.Context, sent flowtrace.Fate, link string, resend flowtrace.Kind, mayPing, mustAnswer bool,
) []finding.Finding {
	n := c.neighbour(sent.Last.To.Addr(), cmp.Or(sent.Out, sent.Routed, link))
	n.Resend = resend
	if mayPing {
		n.Remote = sent.Last.From.Addr()
	}
	if !n.Own.IsValid() { // this gateway has no address from which to test the host
		return nil
	}
	answers, err := c.cfg.Network.Examine(ctx, c.config, []flowtrace.Host{n.Host})
	if err != nil {
		return nil
	}
	// A client that answers the ping from the server's address routes that address through this gateway.
	c.clientPings = link == c.in && answers[0].Remote
	f := c.explainHost(n, answers[0], sent.Out != "", mustAnswer)
	if f.Check == (check.Check{}) {
		return nil
	}
	// The replies to the other site may go to the standby gateway, or to a machine that has this gateway's address.
	if !answers[0].Remote && !answers[0].AsksForRemote {
		f = c.withKnownCause(ctx, f, n.Addr, n.Link)
	}
	return []finding.Finding{f}
}

// explainHost returns the finding that fits the answers of an examined host, or the zero value if nothing is wrong. left
// says that the packet of the flow has left the interface. mustAnswer says that a healthy host would have answered that
// packet.
//
// The host was sent an ARP request (a.ARP), a ping from this gateway's address (a.Own), a ping from an address of another
// site (a.Remote), and a packet of the flow from this gateway's address (a.Resent). The cases check the link layer
// first, then the host's route back, and then its firewall.
func (s *Service) explainHost(n neighbour, a flowtrace.Answers, left, mustAnswer bool) (none finding.Finding) {
	name, host := s.name(), n.Addr.String()
	silent := !a.Own && !a.Remote && !a.Resent
	goneSinceCached := silent && len(a.ARP) == 0 && n.resolved() && n.Hop.Is4() // the next hop is cached, and ignores ARP
	hop := host
	if n.Hop != n.Addr {
		hop = fmt.Sprintf("%v, the router towards %v,", n.Hop, n.Addr)
	}
	switch {
	case !a.Sent:
		return newFinding(check.TrafficControl,
			"no packet of %s for %s leaves %s: the interface is down, or a tc filter or the qdisc drops the packets", name, host, n.Link)
	case len(a.ARP) > 1:
		return newFinding(check.DuplicateAddress, "%v and %v both answer ARP for %v in the LAN of %s", a.ARP[0], a.ARP[1], n.Hop, name)
	// The cache has another MAC address than the host. That is a fault if the entry is static, or if no test is answered.
	case len(a.ARP) == 1 && n.resolved() && n.MAC != a.ARP[0] && (n.static || silent):
		f := newFinding(check.Neighbour, "the ARP cache of %s has %v for %v, but %v answers for that address", name, n.MAC, n.Hop, a.ARP[0])
		f.Command = finding.Command("ip", "neighbour", "del", n.Hop.String(), "dev", n.Link)
		return f
	case len(a.ARP) == 1 && !n.resolved():
		return newFinding(check.Neighbour, "%s answers ARP on %s, but the kernel of %s does not resolve that address", hop, n.Link, name)
	case !left || goneSinceCached:
		if n.Hop != n.Addr {
			return newFinding(check.NextHop, "%s routes %s through %v, which does not answer ARP or neighbour discovery on %s",
				name, host, n.Hop, n.Link)
		}
		return newFinding(check.HostDown, "%s does not answer ARP or neighbour discovery on %s of %s", hop, n.Link, name)
	case a.Remote && a.Resent && a.Back != a.Direct: // the replies to the two sources come from different MAC addresses
		return newFinding(check.AsymmetricRouting,
			"asymmetric routing: %s sends packets to %s directly, but the host sends those for %v through the router %v. "+
				"Pings come back that way and the flow does not, although the host answers it from %v: a stateful router drops flows of which it sees one direction",
			name, host, n.Remote, a.Back, n.Own)
	case a.AsksForRemote && !a.Remote:
		f := newFinding(check.ReturnRoute,
			"%s asks by ARP for %v instead of sending to %s: its netmask is too short, or a route lacks its next hop", host, n.Remote, name)
		f.Fix = "correct the netmask or that route on the host"
		return f
	case !a.Remote && n.Remote.IsValid() && !silent:
		return newFinding(check.ReturnRoute,
			"%s answers its gateway %s, but no reply to packets from %v comes back: the host or its router sends the replies elsewhere, "+
				"or a filter in the LAN or on the host drops them, as a stateful router does with asymmetric routing", host, name, n.Remote)
	case a.Resent && !a.Remote: // no ping was sent from the other site's address
		return newFinding(check.ReturnRoute,
			"%s answers the flow from the address of its gateway %s, but no reply to the other site comes back", host, name)
	case a.Resent:
		return newFinding(check.HostFirewall,
			"%s answers the flow from %v, and pings from %v, but not the flow from there: a firewall on the host or in front of it drops the flow",
			host, n.Own, n.Remote)
	case !mustAnswer: // the remaining cases explain a missing answer to the flow
		return none
	case a.Remote && n.Resend == flowtrace.Other: // only pings were tested, and the ping from the other site is answered
		return none
	case !silent:
		return newFinding(check.HostFirewall,
			"the flow leaves %s for %s, which answers pings but not the flow: a firewall on the host or in front of it drops the flow",
			name, host)
	case len(a.ARP) == 1 && n.Hop == n.Addr:
		return newFinding(check.HostFirewall,
			"the flow leaves %s for %s, which answers ARP and nothing else: its firewall drops the packets, or it has a wrong ARP entry for %v",
			name, host, n.Own)
	}
	return newFinding(check.NoAnswer,
		"the flow leaves %s through %s for the next hop %v, and neither the flow nor a ping is answered", name, n.Link, n.Hop)
}
