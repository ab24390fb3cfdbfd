package diagnose

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// crossing is one flow on its way through this gateway, with what the gateway has observed of it. The client is the
// source of the flow, and the server is its destination. The methods turn the observation into findings. The findings
// name the gateway, because a peer may show them.
//
// A healthy gateway sends each request out through the interface out, and each reply through the interface in. For a
// packet that has not left that way, the finding names the last place at which the packet was seen. The places are, in
// order: the packet capture on arrival, tc, the netfilter hooks with the routing decision, tc, and the capture on departure.
type crossing struct {
	*Service
	flow meshtypes.Flow
	// in and out are the interfaces on which the requests should arrive and leave; the replies go the opposite way.
	// in is "" if the source is an address of this host, and out is "" if the destination is.
	in, out string
	config  flowtrace.Config
	flowtrace.Observation
	// clientResets and clientPings say that the client has sent a TCP reset, or an echo reply, for the server to this
	// gateway. Either packet shows that the client routes the server's address through this gateway.
	clientResets, clientPings bool
}

// gatewayChecks say where an observed packet has stopped at a gateway. A finding from a peer is ignored unless its check
// is one of these or of lanChecks.
var gatewayChecks = []check.Check{
	check.FirewallRule, check.DestinationNAT, check.SourceNAT, check.Routing, check.IPsecPolicy, check.TrafficControl,
	check.Neighbour, check.NextHop, check.Untracked, check.NotForwarded, check.UnannouncedSource, check.LAN,
}

// dropCounters says what the kernel's counters of dropped packets mean (RFC 4293, and
// Documentation/networking/xfrm_proc.rst for those that begin with Xfrm).
var dropCounters = map[string]string{
	"TcpExtIPReversePathFilter": "the reverse path filter, rp_filter",
	"IpInAddrErrors":            "IP forwarding is off", "Ip6InAddrErrors": "IP forwarding is off",
	"IpExtInNoRoutes": "no route", "Ip6InNoRoutes": "no route",
	"IpInHdrErrors": "the TTL has run out, or a header is invalid", "Ip6InHdrErrors": "the hop limit has run out, or a header is invalid",
}

func (s *Service) name() string { return s.cfg.Self.Certificate().Gateway }

// newFinding returns a warning with a formatted cause and the standard fix of its check.
func newFinding(c check.Check, format string, args ...any) finding.Finding {
	return finding.Finding{Check: c, Cause: fmt.Sprintf(format, args...), Fix: c.Hint()}
}

func isWarning(f finding.Finding) bool { return !f.Note }

// isAboutGateway reports whether a finding is about a gateway, as opposed to a LAN or its hosts.
func isAboutGateway(f finding.Finding) bool { return slices.Contains(gatewayChecks, f.Check) }

// answered reports whether the destination has accepted the flow.
func (c *crossing) answered() bool {
	reply := c.Fates[flowtrace.Reply]
	return reply.Seen() && !reply.First.Refused
}

// requestFindings returns what keeps the packets of the client from crossing this gateway, and notes about NAT rules that
// have changed those packets.
func (c *crossing) requestFindings() (all []finding.Finding) {
	f, out := c.Fates[flowtrace.Request], c.out
	if !f.Seen() {
		return nil
	}
	if nat, translated := c.destinationNAT(f); translated {
		all = append(all, nat)
		if !nat.Note {
			return all
		}
		out = cmp.Or(f.Out, f.Routed) // the new destination may be behind another interface
	}
	// The destination is in an announced network, but this host has lost its link or its route to that network.
	if !c.Fates[flowtrace.Reply].Seen() && c.unrouted(f.Last.To.Addr()) {
		return append(all, newFinding(check.LAN,
			"%s announces the network of %v, but has no interface in that network, and no route to it within the site",
			c.name(), c.flow.To))
	}
	all = append(all, c.firstLoss(out, flowtrace.Request)...)
	all = append(all, c.sourceNAT(f)...)
	if slices.ContainsFunc(all, isWarning) {
		return all
	}
	// The small requests pass, so check the request of the size of the MTU.
	return append(all, c.firstLoss(out, flowtrace.LargeRequest)...)
}

// destinationNAT reports whether the destination of the requests was changed, and returns the finding for that change.
// The translation of a mapped LAN's address is expected, and does not count. The finding is a note if the change seems
// intended: the destination is a port of this host, or the flow works all the same.
func (c *crossing) destinationNAT(f flowtrace.Fate) (nat finding.Finding, translated bool) {
	expected := netip.AddrPortFrom(c.cfg.Map.ToLAN(c.flow.To), c.flow.Port)
	rules := withAction(f.Changes, "DNAT", "REDIRECT", "NETMAP", "rewrite")
	addressChanged := f.Last.To.Addr() != f.First.To.Addr() && f.Last.To.Addr() != expected.Addr()
	changedByRule := len(rules) > 0 && f.Last.To != expected
	if !addressChanged && !changedByRule {
		return nat, false
	}
	nat = newFinding(check.DestinationNAT, "%s changes the destination of %v to %v%s", c.name(), f.First, f.Last.To, byRules(rules))
	published := c.out == "" // a port of this host, which may lead to a container
	divertedFromMesh := c.out == c.cfg.Interface && f.Out != c.out
	works := c.answered() && f.Out != "" && !divertedFromMesh
	nat.Note = published || works
	if len(rules) == 1 && !nat.Note {
		const isReply = false
		nat.Command = rules[0].Accept(c.match(f.First, isReply))
	}
	return nat, true
}

// replyFindings returns what keeps the packets of the server from crossing this gateway.
func (c *crossing) replyFindings() []finding.Finding {
	if f := c.Fates[flowtrace.TooBig]; len(f.Drops) > 0 { // a rule that drops "packet too big" breaks path MTU discovery
		return []finding.Finding{c.explainDrop(f)}
	}
	return c.firstLoss(c.in, flowtrace.Reply, flowtrace.LargeReply)
}

// firstLoss checks that the packets of each kind have left through the interface want. It returns the finding for the
// first kind that was lost, or nil.
func (c *crossing) firstLoss(want string, kinds ...flowtrace.Kind) []finding.Finding {
	for _, kind := range kinds {
		large := kind == flowtrace.LargeRequest || kind == flowtrace.LargeReply
		if large && c.Fates[flowtrace.TooBig].Seen() {
			continue // path MTU discovery works, so the loss of a large packet is no fault
		}
		if f := c.Fates[kind]; f.Seen() {
			if loss := c.explainLoss(f, want); loss.Check != (check.Check{}) {
				return []finding.Finding{loss}
			}
		}
	}
	return nil
}

// gatewayHops is by how much the two gateways lower the TTL.
const gatewayHops = 2

// explainLoss returns a finding about the last place at which a packet was seen. The packet should leave through the
// interface want, or be delivered to this host if want is "". explainLoss returns the zero value if the packet has done
// so, or waits for ARP.
//
// The first case that applies wins: a wrong route, a rule that has dropped the packet, a TTL that is too low, and then
// the cases in which nothing is lost. In the remaining cases the packet has vanished, and the last netfilter hook that
// the packet has reached tells where.
func (c *crossing) explainLoss(f flowtrace.Fate, want string) (none finding.Finding) {
	name, through := c.name(), cmp.Or(f.Out, f.Routed)
	intoMesh := want == c.cfg.Interface
	untraced := c.Untraced != nil // netfilter was not traced, so only the arrival and the departure are known
	passedPostrouting := f.Hook == fw.Postrouting && f.Passed
	var loss finding.Finding
	switch {
	case through != "" && through != want && want != "":
		loss = newFinding(check.Routing, "%s routes %v through %s instead of %s", name, f.Last, through, want)
	case len(f.Drops) > 0:
		return c.explainDrop(f)
	case intoMesh && f.In != "" && f.First.TTL <= gatewayHops:
		return newFinding(check.LowTTL, "%v arrives at %s with a TTL of %d, too little for two gateways", f.First, name, f.First.TTL)
	case intoMesh && f.Out != "" && f.Last.TTL < gatewayHops:
		loss = newFinding(check.FirewallRule, "%s lowers the TTL of %v to %d, too little for the other gateway", name, f.Last, f.Last.TTL)
		loss.Fix = "exempt the mesh's traffic from that rule"
	case f.Out != "": // the packet has left
		return none
	case want == "" && (f.Delivered() || untraced): // without a trace, a packet for this host counts as delivered
		return none
	case f.Delivered():
		loss = newFinding(check.Routing, "%s delivers %v to itself instead of forwarding it through %s", name, f.Last, want)
	case (untraced || passedPostrouting) && !intoMesh && !c.neighbour(f.Last.To.Addr(), want).resolved():
		return none // the packet waits for ARP
	case untraced:
		loss = newFinding(check.NotForwarded, "%v enters %s and does not leave through %s; the firewall was not traced: %v",
			f.First, name, want, c.Untraced)
	case f.Hook <= fw.Ingress && f.In == "": // only netfilter saw the frame; the capture ignores frames for other hosts
		loss = newFinding(check.Neighbour,
			"%v reaches %s in a frame for another MAC address: the sender has a wrong ARP entry for its gateway", f.First, name)
		loss.Fix = "delete that entry on the sender, or on its router"
		return loss
	case f.Hook <= fw.Ingress:
		return newFinding(check.TrafficControl,
			"%v arrives on %s of %s, and is dropped before netfilter's prerouting hook, where tc filters and bridges act",
			f.First, f.In, name)
	case !f.Passed: // the packet has entered the hook, and has not reached its end
		loss = newFinding(check.FirewallRule, "%s drops %v in netfilter's %v hook; no rule of nftables or iptables has reported it",
			name, f.Last, f.Hook)
		loss.Fix = "look at what else acts in that hook, such as conntrack, NAT, IPVS or a BPF program"
	case f.Hook == fw.Postrouting:
		return newFinding(check.TrafficControl,
			"%v passes the firewall of %s, and is dropped before it leaves %s, where tc filters and the qdisc act",
			f.Last, name, through)
	default: // the packet has passed one hook, and has not entered the next
		loss = newFinding(check.Routing, "%s drops %v at the routing decision, after the %v hook", name, f.Last, f.Hook)
	}
	return c.withEvidence(loss, f)
}

// withEvidence adds to the cause of a loss the packet's mark, the rules that have changed the packet, and the kernel's
// drop counters. If an IPsec policy may have taken the packet, it returns a finding about that policy instead.
func (c *crossing) withEvidence(loss finding.Finding, f flowtrace.Fate) finding.Finding {
	if f.Mark != 0 {
		loss.Cause += fmt.Sprintf("; its mark is %#x", f.Mark)
	}
	if len(f.Changes) > 0 {
		loss.Cause += "; it was changed" + byRules(f.Changes)
	}
	ipsecSuspected := f.Out != "" // no counter rises for a packet that IPsec has encrypted and sent
	for _, counter := range c.Counters {
		if strings.HasPrefix(counter, "Xfrm") {
			ipsecSuspected = true
		}
		// The drops that dropCounters lists cannot explain the loss of a packet that routing has given an interface.
		if dropCounters[counter] != "" && f.Routed == "" {
			loss.Cause += fmt.Sprintf("; the counter %s has risen (%s)", counter, dropCounters[counter])
		}
	}
	if len(c.IPsec) > 0 && (ipsecSuspected || f.Routed != "") {
		return newFinding(check.IPsecPolicy, "%s; an IPsec policy applies to the flow: %s", loss.Cause, list(c.IPsec))
	}
	return loss
}

// explainDrop returns the finding for a packet that a firewall rule has dropped. If possible, the finding has a command
// that accepts the flow.
func (c *crossing) explainDrop(f flowtrace.Fate) finding.Finding {
	r := f.Drops[0]
	reply := f.Last.Kind == flowtrace.Reply || f.Last.Kind == flowtrace.LargeReply
	where := "in"
	if f.Passed { // a chain of family netdev or bridge can drop a packet that has passed the hook
		where = "after"
	}
	drop := newFinding(check.FirewallRule, "%s drops %v %s the %v hook%s", c.name(), f.Last, where, f.Hook, byRules(f.Drops))
	// notrack are the rules that have exempted this packet or the requests from conntrack.
	notrack := withAction(slices.Concat(f.Changes, c.Fates[flowtrace.Request].Changes), "NOTRACK", "CT")
	// A rule that accepts replies may need conntrack, which the ingress hook and the family netdev do not have.
	hasConntrack := f.Hook > fw.Ingress && r.Family != "netdev"
	// A command is offered only if the dropping rule is known exactly, and never for an ICMP error or a bridge table.
	canAccept := len(f.Drops) == 1 && f.Last.Kind != flowtrace.TooBig && r.Family != "bridge"
	switch {
	case r.RejectsSource(): // our own rule against sources that this gateway does not announce
		from := f.Last.From.Addr()
		drop = newFinding(check.UnannouncedSource, "%s rejects %v, because it announces no prefix with that source", c.name(), f.Last)
		if subnet := c.subnetOf(from); subnet.IsValid() && !isGranted(c.ownRecord(), c.cfg.Map.ToMesh(from)) {
			drop.Fix += ": " + finding.Command("meshd", "grants", "add", c.name(), subnet.String()) + " on an issuer"
		}
	case len(notrack) > 0 && reply:
		drop = newFinding(check.Untracked, "%s; the flow is exempted from conntrack%s, so its replies count as new connections",
			drop.Cause, byRules(notrack))
	case r.StopsLeak(): // our own rule against packets of the mesh that would leave an uplink unencrypted
		drop = newFinding(check.Routing,
			"%s has no route that names the destination of %v, and does not send packets of the mesh to an uplink",
			c.name(), f.Last)
	case r.Ours:
		drop.Fix = "that is meshd's own table: see meshd policy test for the ACL, and meshd routes for the announced prefixes"
	case canAccept && (!reply || hasConntrack):
		m := c.match(f.Last, reply)
		drop.Command = r.Accept(m)
		// The policy of a forward chain would also drop the replies, so a second command accepts those.
		if drop.Command != "" && f.Last.Kind == flowtrace.Request && f.Hook == fw.Forward && r.Policy {
			m.From, m.To = netip.PrefixFrom(m.To, m.To.BitLen()), m.From.Addr()
			m.Reply = true
			drop.Command += " && " + r.Accept(m)
		}
	}
	return drop
}

// match returns a firewall match for just the addresses of p, the protocol and the server's port. reply says that p comes
// from the server.
func (c *crossing) match(p flowtrace.Packet, reply bool) fw.Match {
	m := fw.Match{
		From:     netip.PrefixFrom(p.From.Addr(), p.From.Addr().BitLen()),
		To:       p.To.Addr(),
		Protocol: c.flow.Protocol,
		Port:     p.To.Port(),
		Reply:    reply,
	}
	if reply {
		m.Port = p.From.Port()
	}
	return m
}

// sourceNAT returns a finding if a rule of another program has changed the source of the requests. The change may be
// intended, so the finding is a note unless the replies cannot come back.
func (c *crossing) sourceNAT(f flowtrace.Fate) []finding.Finding {
	rules := withAction(f.Changes, "SNAT", "MASQUERADE", "NETMAP", "rewrite")
	oldSource, newSource := f.First.From.Addr(), f.Last.From.Addr()
	// A change to c.flow.From is expected: that is the address which a host of a mapped LAN has in the mesh.
	if len(rules) == 0 || newSource == oldSource || newSource == c.flow.From {
		return nil
	}
	nat := newFinding(check.SourceNAT, "%s changes the source of %v to %v%s", c.name(), f.First, newSource, byRules(rules))
	switch intoMesh := c.out == c.cfg.Interface; {
	case intoMesh && !isGranted(c.ownRecord(), newSource):
		nat.Cause += "; that address is not granted to this gateway, so other sites drop the packet"
	case !intoMesh && !c.Fates[flowtrace.Reply].Seen() && c.interfaceWith(newSource) == "":
		nat.Cause += "; that is no address of the gateway, and no reply comes back"
	default:
		nat.Note = true
		nat.Cause += ", so the destination does not see the address of the host"
	}
	// The command exempts this flow from the rule. The general check of source NAT, which sets DropBeforeOverlay, sends one
	// sample packet for a whole subnet. Its command therefore exempts all traffic from that subnet into the mesh.
	const isReply = false
	m := c.match(flowtrace.Packet{From: f.First.From, To: f.Last.To}, isReply)
	if c.config.DropBeforeOverlay {
		m = fw.Match{From: cmp.Or(c.subnetOf(oldSource), m.From), Out: c.out}
	}
	if len(rules) == 1 {
		nat.Command = rules[0].Accept(m)
	}
	return []finding.Finding{nat}
}

// withAction returns the rules that have one of the actions.
func withAction(rules []fw.Rule, actions ...string) []fw.Rule {
	return slices.DeleteFunc(slices.Clone(rules), func(r fw.Rule) bool { return !slices.Contains(actions, r.Action) })
}

// byRules returns a phrase such as " by RULE" for the end of a cause, or "" without rules. There are several rules if the
// counters of iptables-legacy do not show which rule has matched.
func byRules(rules []fw.Rule) string {
	var names []string
	for _, r := range rules {
		names = append(names, r.String())
	}
	switch len(names) {
	case 0:
		return ""
	case 1:
		return " by " + names[0]
	}
	return " by one of these: " + list(names)
}
