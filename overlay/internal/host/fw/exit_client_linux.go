package fw

import (
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// exitClientChains returns the chains of an exit's client, which sends its connections to the internet through the mesh.
//
// A connection that came in by an uplink, as through a forwarded port, must be answered on that uplink and not through the
// exit. Chain "exit-replies" therefore gives its replies the packet mark hostnet.ReplyMark, which exempts a packet from the
// route to the exit. The packets from the uplink need the mark too, for the reverse path filter.
//
// The direction of a conntrack entry does not prove who has opened the connection. So a reply gets the mark only in two
// cases: exitInboundChain has seen the connection being opened from the internet, and has set the connection mark
// hostnet.MarkInbound; or the entry has no connection mark, and was translated by DNAT.
func exitClientChains(link string, c ExitClient) []chainRules {
	if !c.Enabled {
		return nil
	}
	mark := setPacketMark(hostnet.ReplyMark)
	inbound := exitInboundChain(c)
	replies := chainRules{chain: baseChain("exit-replies", nftables.ChainHookPrerouting, *nftables.ChainPriorityFilter), rules: [][]expr.Any{
		slices.Concat(matchInput(link), withVerdict(expr.VerdictAccept)),
		slices.Concat(matchStatus(ctConfirmed, false), jumpTo(inbound.chain.Name)),
		slices.Concat(matchReply(), matchConnMark(hostnet.MarkInbound), mark),
		slices.Concat(matchReply(), matchConnMark(0), matchStatus(ctDestinationNAT, true), mark),
	}}
	for _, uplink := range c.Uplinks {
		replies.rules = append(replies.rules, slices.Concat(matchInput(uplink), mark))
	}
	return slices.Concat(exitErrorChains(link, c), reversePathChains(link, c), []chainRules{inbound, replies})
}

// reversePathChains returns the chains that give hostnet.FromExitMark to the packets that come from the internet out of
// the overlay. With that mark, the lookup of a reverse path filter finds the route into the overlay.
// The chains run before the table raw, which is the first place where a firewall may have such a filter.
func reversePathChains(link string, c ExitClient) []chainRules {
	mark := chainRules{chain: &nftables.Chain{Name: "from-exit"}}
	for _, p := range c.Local {
		mark.rules = append(mark.rules, slices.Concat(matchAddress(p, source), withVerdict(expr.VerdictReturn)))
	}
	mark.rules = append(mark.rules, setPacketMark(hostnet.FromExitMark))
	base := chainRules{chain: baseChain("from-exit-hook", nftables.ChainHookPrerouting, *nftables.ChainPriorityRaw-1), rules: [][]expr.Any{
		slices.Concat(matchInput(link), jumpTo(mark.chain.Name)),
	}}
	return []chainRules{base, mark}
}

// lastSystemPort is the highest of the system ports, from which no client picks its source port (RFC 6335, section 6).
const lastSystemPort = 1023

// exitInboundChain returns the chain for the first packet of a conntrack entry. It sets hostnet.MarkInbound if the packet
// comes from the internet and opens a connection: a SYN, an ICMP request, or a datagram from a client port to a system
// port. A TCP segment without SYN or another datagram may come from the server of a connection that is older than the entry.
func exitInboundChain(c ExitClient) chainRules {
	inbound := chainRules{chain: &nftables.Chain{Name: "exit-inbound"}}
	for _, p := range slices.Concat(c.Local, c.Senders) {
		inbound.rules = append(inbound.rules, slices.Concat(matchAddress(p, source), withVerdict(expr.VerdictReturn)))
	}
	for _, opens := range [][]expr.Any{
		slices.Concat(matchTCP(), matchTCPFlags(tcpSYN|tcpACK, tcpSYN)),
		requests.matchRule(policy.Rule{Protocol: policy.ICMP}), // only an ICMP request creates an entry
		requests.matchRule(policy.Rule{Protocol: policy.ICMPv6}),
		slices.Concat(requests.matchRule(policy.Rule{Protocol: policy.UDP, Low: 1, High: lastSystemPort}),
			comparePort(sourcePort, expr.CmpOpGt, lastSystemPort)),
	} {
		inbound.rules = append(inbound.rules, slices.Concat(opens, setConnMark(hostnet.MarkInbound)))
	}
	// This mark keeps hostnet.ReplyMark from the replies of an entry whose initiator is unknown, also after DNAT.
	inbound.rules = append(inbound.rules, slices.Concat(matchMidstreamStart(), setConnMark(hostnet.MarkMidstream)))
	return inbound
}

// The offsets of the quoted packet's destination in an ICMP error (RFC 792) and in an ICMPv6 error (RFC 4443).
const (
	quotedDestination4 = 8 + 16
	quotedDestination6 = 8 + 24
)

// exitErrorChains drop this host's ICMP errors about replies that came through the exit. Such an error would take the
// uplink, and show the server the public address of the site and a part of the packet. The rules recognise the error by
// the packet that it quotes, whose destination is in c.Senders.
func exitErrorChains(link string, c ExitClient) []chainRules {
	// An error may still go into the overlay, or to a destination that is not the internet.
	local := restrictTo("exit-error", []string{link}, c.Local, nil)
	output := chainRules{chain: baseChain("exit-errors", nftables.ChainHookOutput, *nftables.ChainPriorityFilter), rules: [][]expr.Any{
		slices.Concat(matchReply(), withVerdict(expr.VerdictAccept)),
	}}
	for _, p := range c.Senders {
		protocol := byte(unix.IPPROTO_ICMP)
		offset := uint32(quotedDestination4)
		if p.Addr().Is6() {
			protocol = unix.IPPROTO_ICMPV6
			offset = quotedDestination6
		}
		loadQuoted := []expr.Any{loadTransport(offset, uint32(p.Addr().BitLen()/8))}
		output.rules = append(output.rules,
			slices.Concat(matchProtocol(protocol), matchRelated(), loadQuoted, matchPrefix(p), jumpTo(local.chain.Name)))
	}
	return []chainRules{local, output}
}
