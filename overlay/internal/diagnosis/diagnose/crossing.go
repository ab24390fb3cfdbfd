package diagnose

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// crossing is a flow as it was observed at this gateway. Its findings name the gateway, because a peer may show them.
type crossing struct {
	*Service
	flow    peerapi.Flow
	in, out string // the interfaces towards its source and its destination; "" for an address of this host
	config  flowtrace.Config
	flowtrace.Observation
	// clientResets and clientPings say that the source has sent this gateway a reset, or an echo reply, for the destination.
	clientResets, clientPings bool
}

// The checks that say where an observed packet has stopped at a gateway.
const (
	checkFirewallRule   = "firewall-rule"
	checkDestinationNAT = "destination-nat"
	checkSourceNAT      = "source-nat"
	checkRouting        = "routing"
	checkIPsec          = "ipsec-policy"
	checkTrafficControl = "traffic-control"
	checkNeighbour      = "neighbour"
	checkNextHop        = "next-hop"
	checkUntracked      = "untracked"
	checkNotForwarded   = "not-forwarded"
)

// gatewayFixes has the fix for each check about a gateway. A peer's finding of any other check is ignored.
var gatewayFixes = map[string]string{
	checkFirewallRule:       "if the flow should pass, accept it before that rule, also in the firewall's saved rules",
	checkDestinationNAT:     "unless that is intended, limit the rule to its interface or address, also in the firewall's saved rules",
	checkSourceNAT:          "unless that is intended, exempt the mesh's traffic from the rule, also in the firewall's saved rules",
	checkRouting:            "correct the route, the routing rule or the setting; ip rule and ip route show table all list the routes",
	checkIPsec:              "if the mesh replaces that IPsec tunnel, remove its connection from the IKE daemon; ip xfrm policy lists the policies",
	checkTrafficControl:     "see tc -s filter show dev INTERFACE ingress (or egress) and tc -s qdisc show dev INTERFACE, and for a bridge its ebtables rules",
	checkNeighbour:          "see ip neighbour and ip link: delete a wrong entry, and let ARP pass in arptables and nftables",
	checkNextHop:            "correct the next hop of that route; if the route is right, check that router and its cable",
	checkUntracked:          "let conntrack track the traffic of the mesh: remove the NOTRACK rule, or limit it to other interfaces",
	checkNotForwarded:       "follow the flow on that gateway itself, where doctor also traces the firewall",
	router.CheckUnannounced: "if the source is meant to reach other sites, grant and announce its network",
	router.CheckLANLink:     "bring the LAN interface up with its address, add a route through the router that has that network, or announce the prefix that the LAN has now",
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

// found returns a finding with the fix of its check.
func found(check, format string, args ...any) finding.Finding {
	return finding.Finding{Check: check, Cause: fmt.Sprintf(format, args...), Fix: cmp.Or(gatewayFixes[check], lanFixes[check])}
}

func isWarning(f finding.Finding) bool { return !f.Note }

// answered reports whether the destination has accepted the flow.
func (c *crossing) answered() bool {
	reply := c.Fates[flowtrace.Reply]
	return reply.Seen() && !reply.First.Refused
}

// requests returns what keeps the packets of the client from crossing this gateway, and notes about their translation.
func (c *crossing) requests() (all []finding.Finding) {
	f, out := c.Fates[flowtrace.Request], c.out
	if !f.Seen() {
		return nil
	}
	to := netip.AddrPortFrom(c.cfg.Map.ToLAN(c.flow.To), c.flow.Port)
	if rules := withAction(f.Changes, "DNAT", "REDIRECT", "NETMAP", "rewrite"); f.Last.To.Addr() != f.First.To.Addr() && f.Last.To.Addr() != to.Addr() || len(rules) > 0 && f.Last.To != to {
		nat := found(checkDestinationNAT, "%s changes the destination of %v to %v%s", c.name(), f.First, f.Last.To, by(rules))
		published := c.out == "" // a port of this host, which may lead to a container
		if nat.Note = published || c.answered() && f.Out != "" && (f.Out == c.out || c.out != c.cfg.Interface); len(rules) == 1 && !nat.Note {
			nat.Command = rules[0].Accept(c.match(f.First, false))
		}
		if all, out = append(all, nat), cmp.Or(f.Out, f.Routed); !nat.Note {
			return all
		}
	}
	if !c.Fates[flowtrace.Reply].Seen() && c.unrouted(f.Last.To.Addr()) {
		return append(all, found(router.CheckLANLink, "%s announces the network of %v, but has no interface in that network, and no route to it within the site", c.name(), c.flow.To))
	}
	all = append(all, c.follow(out, flowtrace.Request)...)
	if all = append(all, c.sourceNAT(f)...); slices.ContainsFunc(all, isWarning) {
		return all
	}
	return append(all, c.follow(out, flowtrace.LargeRequest)...)
}

// replies returns what keeps the packets of the server from crossing this gateway.
func (c *crossing) replies() []finding.Finding {
	if f := c.Fates[flowtrace.TooBig]; len(f.Drops) > 0 {
		return []finding.Finding{c.dropped(f)}
	}
	return c.follow(c.in, flowtrace.Reply, flowtrace.LargeReply)
}

// follow returns why the first of some kinds of packets that was lost has not left through an interface.
func (c *crossing) follow(want string, kinds ...flowtrace.Kind) []finding.Finding {
	for _, kind := range kinds {
		discovered := c.Fates[flowtrace.TooBig].Seen() && (kind == flowtrace.LargeRequest || kind == flowtrace.LargeReply) // the path MTU
		if f := c.Fates[kind]; f.Seen() && !discovered {
			if loss := c.loss(f, want); loss.Check != "" {
				return []finding.Finding{loss}
			}
		}
	}
	return nil
}

// hops is by how much the two gateways lower the TTL.
const hops = 2

// loss describes the last place at which a packet was seen. It returns the zero value if the packet has left, or waits for ARP.
func (c *crossing) loss(f flowtrace.Fate, want string) (none finding.Finding) {
	name, through := c.name(), cmp.Or(f.Out, f.Routed)
	var loss finding.Finding
	switch {
	case through != "" && through != want && want != "":
		loss = found(checkRouting, "%s routes %v through %s instead of %s", name, f.Last, through, want)
	case len(f.Drops) > 0:
		return c.dropped(f)
	case want == c.cfg.Interface && f.In != "" && f.First.TTL <= hops:
		return found(checkTTL, "%v arrives at %s with a TTL of %d, too little for two gateways", f.First, name, f.First.TTL)
	case want == c.cfg.Interface && f.Out != "" && f.Last.TTL < hops:
		loss = found(checkFirewallRule, "%s lowers the TTL of %v to %d, too little for the other gateway", name, f.Last, f.Last.TTL)
		loss.Fix = "exempt the mesh's traffic from that rule"
	case f.Out != "", want == "" && (f.Delivered() || c.Untraced != nil):
		return none
	case f.Delivered():
		loss = found(checkRouting, "%s delivers %v to itself instead of forwarding it through %s", name, f.Last, want)
	case (c.Untraced != nil || f.Hook == fw.Postrouting && f.Passed) && want != c.cfg.Interface && !c.neighbour(f.Last.To.Addr(), want).resolved():
		return none
	case c.Untraced != nil:
		loss = found(checkNotForwarded, "%v enters %s and does not leave through %s; the firewall was not traced: %v", f.First, name, want, c.Untraced)
	case f.Hook <= fw.Ingress && f.In == "": // netfilter has seen a frame that the capture has left out as another host's
		loss = found(checkNeighbour, "%v reaches %s in a frame for another MAC address: the sender has a wrong ARP entry for its gateway",
			f.First, name)
		loss.Fix = "delete that entry on the sender, or on its router"
		return loss
	case f.Hook <= fw.Ingress:
		return found(checkTrafficControl, "%v arrives on %s of %s, and is dropped before netfilter's prerouting hook, where tc filters and bridges act", f.First, f.In, name)
	case !f.Passed:
		loss = found(checkFirewallRule, "%s drops %v in netfilter's %v hook; no rule of nftables or iptables has reported it", name, f.Last, f.Hook)
		loss.Fix = "look at what else acts in that hook, such as conntrack, NAT, IPVS or a BPF program"
	case f.Hook == fw.Postrouting:
		return found(checkTrafficControl, "%v passes the firewall of %s, and is dropped before it leaves %s, where tc filters and the qdisc act", f.Last, name, through)
	default:
		loss = found(checkRouting, "%s drops %v at the routing decision, after the %v hook", name, f.Last, f.Hook)
	}
	return c.withEvidence(loss, f)
}

// withEvidence adds the mark, the rules that have changed the packet, the kernel's counters and IPsec policies.
func (c *crossing) withEvidence(loss finding.Finding, f flowtrace.Fate) finding.Finding {
	if f.Mark != 0 {
		loss.Cause += fmt.Sprintf("; its mark is %#x", f.Mark)
	}
	if len(f.Changes) > 0 {
		loss.Cause += "; it was changed" + by(f.Changes)
	}
	ipsec := f.Out != "" // an encrypted packet is not counted as dropped
	for _, counter := range c.Counters {
		if ipsec = ipsec || strings.HasPrefix(counter, "Xfrm"); dropCounters[counter] != "" && f.Routed == "" {
			loss.Cause += fmt.Sprintf("; the counter %s has risen (%s)", counter, dropCounters[counter])
		}
	}
	if len(c.IPsec) > 0 && (ipsec || f.Routed != "") {
		return found(checkIPsec, "%s; an IPsec policy applies to the flow: %s", loss.Cause, list(c.IPsec))
	}
	return loss
}

// dropped describes a packet that a rule has dropped.
func (c *crossing) dropped(f flowtrace.Fate) finding.Finding {
	r, reply := f.Drops[0], f.Last.Kind == flowtrace.Reply || f.Last.Kind == flowtrace.LargeReply
	where := map[bool]string{false: "in", true: "after"}[f.Passed] // as a chain of family netdev or bridge does
	drop := found(checkFirewallRule, "%s drops %v %s the %v hook%s", c.name(), f.Last, where, f.Hook, by(f.Drops))
	switch notrack := withAction(slices.Concat(f.Changes, c.Fates[flowtrace.Request].Changes), "NOTRACK", "CT"); {
	case r.RejectsSource():
		from := f.Last.From.Addr()
		drop = found(router.CheckUnannounced, "%s rejects %v, because it announces no prefix with that source", c.name(), f.Last)
		if subnet := c.subnetOf(from); subnet.IsValid() && !isGranted(c.own(), c.cfg.Map.ToMesh(from)) {
			drop.Fix += ": " + finding.Command("meshd", "grants", "add", c.name(), subnet.String()) + " on an issuer"
		}
	case len(notrack) > 0 && reply:
		drop = found(checkUntracked, "%s; the flow is exempted from conntrack%s, so its replies count as new connections", drop.Cause, by(notrack))
	case r.StopsLeak():
		drop = found(checkRouting, "%s has no route that names the destination of %v, and does not send packets of the mesh to an uplink", c.name(), f.Last)
	case r.Ours:
		drop.Fix = "that is meshd's own table: see meshd policy test for the ACL, and meshd routes for the announced prefixes"
	case len(f.Drops) == 1 && f.Last.Kind != flowtrace.TooBig && r.Family != "bridge" && (!reply || f.Hook > fw.Ingress && r.Family != "netdev"): // a reply may need conntrack
		m := c.match(f.Last, reply)
		if drop.Command = r.Accept(m); drop.Command != "" && f.Last.Kind == flowtrace.Request && f.Hook == fw.Forward && r.Policy {
			m.From, m.To, m.Reply = netip.PrefixFrom(m.To, m.To.BitLen()), m.From.Addr(), true
			drop.Command += " && " + r.Accept(m)
		}
	}
	return drop
}

// match describes the packets of the flow that are like p, and no others.
func (c *crossing) match(p flowtrace.Packet, reply bool) fw.Match {
	m := fw.Match{From: netip.PrefixFrom(p.From.Addr(), p.From.Addr().BitLen()), To: p.To.Addr(), Protocol: c.flow.Protocol, Port: p.To.Port(), Reply: reply}
	if reply {
		m.Port = p.From.Port()
	}
	return m
}

// sourceNAT describes a foreign rule that has changed the source. That may be intended, and so is a note, unless the
// replies cannot come back.
func (c *crossing) sourceNAT(f flowtrace.Fate) []finding.Finding {
	rules, from, to := withAction(f.Changes, "SNAT", "MASQUERADE", "NETMAP", "rewrite"), f.First.From.Addr(), f.Last.From.Addr()
	if len(rules) == 0 || to == from || to == c.flow.From {
		return nil
	}
	nat := found(checkSourceNAT, "%s changes the source of %v to %v%s", c.name(), f.First, to, by(rules))
	switch intoMesh := c.out == c.cfg.Interface; {
	case intoMesh && !isGranted(c.own(), to):
		nat.Cause += "; that address is not granted to this gateway, so other sites drop the packet"
	case !intoMesh && !c.Fates[flowtrace.Reply].Seen() && c.interfaceWith(to) == "":
		nat.Cause += "; that is no address of the gateway, and no reply comes back"
	default:
		nat.Note, nat.Cause = true, nat.Cause+", so the destination does not see the address of the host"
	}
	m := c.match(flowtrace.Packet{From: f.First.From, To: f.Last.To}, false)
	if c.config.Contain { // the packet stands for all traffic of its subnet into the mesh
		m = fw.Match{From: cmp.Or(c.subnetOf(from), m.From), Out: c.out}
	}
	if len(rules) == 1 {
		nat.Command = rules[0].Accept(m)
	}
	return []finding.Finding{nat}
}

func withAction(rules []fw.Rule, actions ...string) []fw.Rule {
	return slices.DeleteFunc(slices.Clone(rules), func(r fw.Rule) bool { return !slices.Contains(actions, r.Action) })
}

// by names rules. There are several if the counters of iptables-legacy leave a choice.
func by(rules []fw.Rule) string {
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
