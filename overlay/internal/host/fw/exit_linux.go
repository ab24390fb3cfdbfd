package fw

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
)

// exitChains returns the chains of an exit. toInternet are the last rules before the drop of the chains "inbound" and
// "attached", and jumps are rules of the forward chain.
func exitChains(e Exit) (toInternet, jumps [][]expr.Any, chains []chainRules) {
	if len(e.Uplinks) == 0 {
		return nil, nil, nil
	}
	internet := restrictTo("internet", nil, e.Internet, nil)
	replies := restrictTo("from-uplink", nil, nil, [][]expr.Any{slices.Concat(matchReply(), decide(expr.VerdictReturn))})
	for _, uplink := range e.Uplinks {
		toInternet = append(toInternet, append(matchLink(expr.MetaKeyOIFNAME, uplink), &expr.Verdict{Kind: expr.VerdictGoto, Chain: internet.chain.Name}))
	}
	for _, s := range e.RepliesOnly {
		jumps = append(jumps, slices.Concat(matchLink(expr.MetaKeyIIFNAME, s.Link), matchFamily(familyOf(s.Prefix)), jumpTo(replies.chain.Name)))
	}
	return toInternet, jumps, []chainRules{internet, replies}
}

// The chains that count the packets for the internet: those that our forward chain has accepted, and those that have passed
// every rule of the host. Their last two rules count IPv4 and IPv6.
const exitOffered, exitPassed = "exit-offered", "exit-passed"

func exitCounterChains(link string, d Desired) (chains []chainRules) {
	if len(d.Exit.Uplinks) == 0 {
		return nil
	}
	count := []expr.Any{&expr.Counter{}}
	add := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority) {
		base, counters := chainRules{chain: baseChain(name+"-hook", hook, priority)}, chainRules{chain: &nftables.Chain{Name: name}}
		for _, in := range d.tunnels(link) {
			for _, out := range d.Exit.Uplinks {
				base.rules = append(base.rules, slices.Concat(matchLink(expr.MetaKeyIIFNAME, in), matchLink(expr.MetaKeyOIFNAME, out), jumpTo(name)))
			}
		}
		for _, p := range d.Prefixes { // a LAN may be on the uplink
			counters.rules = append(counters.rules, slices.Concat(matchAddress(p, destination), count, decide(expr.VerdictReturn)))
		}
		counters.rules = append(counters.rules, slices.Concat(matchFamily(unix.NFPROTO_IPV4), count), slices.Concat(matchFamily(unix.NFPROTO_IPV6), count))
		chains = append(chains, base, counters)
	}
	add(exitOffered, nftables.ChainHookForward, *nftables.ChainPriorityMangle+1)
	add(exitPassed, nftables.ChainHookPostrouting, afterAll)
	return chains
}

// ExitTransit returns Offered and Passed of the IPv4 and IPv6 packets for the internet. They are zero without Desired.Exit,
// and if the table cannot be read.
func (f *Firewall) ExitTransit() (out [2]Direction) {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	offered, _ := f.readCounters(exitOffered)
	passed, _ := f.readCounters(exitPassed)
	if n := len(offered) - len(out); n >= 0 && len(passed) == len(offered) {
		for family := range out {
			out[family] = Direction{Offered: int64(offered[n+family]), Passed: int64(passed[n+family])}
		}
	}
	return out
}

// exitClientChains keep the connections that came in by an uplink, as through a forwarded port, on that uplink. The
// incoming packets need the mark for the reverse path filter. The direction of a conntrack entry does not show who has
// opened the connection, so its replies get the mark only after DNAT or with hostnet.MarkInbound.
func exitClientChains(link string, c ExitClient) []chainRules {
	if !c.Enabled {
		return nil
	}
	mark := []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Bitwise{
			SourceRegister: 1, DestRegister: 1, Len: 4,
			Mask: binary.NativeEndian.AppendUint32(nil, ^hostnet.MarkMask), Xor: binary.NativeEndian.AppendUint32(nil, hostnet.ReplyMark),
		},
		&expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1},
	}
	inbound := inboundChain(c)
	replies := chainRules{chain: baseChain("exit-replies", nftables.ChainHookPrerouting, *nftables.ChainPriorityFilter), rules: [][]expr.Any{
		slices.Concat(matchLink(expr.MetaKeyIIFNAME, link), decide(expr.VerdictAccept)),
		slices.Concat(matchStatus(confirmed, false), jumpTo(inbound.chain.Name)),
		slices.Concat(matchReply(), matchConnMark(hostnet.MarkInbound), mark),
		slices.Concat(matchReply(), matchConnMark(0), matchStatus(ctDestinationNAT, true), mark),
	}}
	for _, uplink := range c.Uplinks {
		replies.rules = append(replies.rules, slices.Concat(matchLink(expr.MetaKeyIIFNAME, uplink), mark))
	}
	return append(exitErrorChains(link, c), inbound, replies)
}

// lastSystemPort ends the ports of servers, from which no client picks its source port (RFC 6335, section 6).
const lastSystemPort = 1023

// inboundChain judges the first packet that conntrack sees of a connection from the internet. A TCP segment without SYN
// or a datagram may come from the server of a connection that is older than the entry.
func inboundChain(c ExitClient) chainRules {
	inbound := chainRules{chain: &nftables.Chain{Name: "exit-inbound"}}
	for _, p := range slices.Concat(c.Local, c.Senders) {
		inbound.rules = append(inbound.rules, slices.Concat(matchAddress(p, source), decide(expr.VerdictReturn)))
	}
	for _, opens := range [][]expr.Any{
		slices.Concat(matchTCP(), matchTCPFlags(tcpSYN|tcpACK, tcpSYN)),
		matchRule(policy.Rule{Protocol: policy.ICMP}), matchRule(policy.Rule{Protocol: policy.ICMPv6}), // only a request makes an entry
		append(matchRule(policy.Rule{Protocol: policy.UDP, Low: 1, High: lastSystemPort}),
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: sourcePort, Len: 2},
			&expr.Cmp{Op: expr.CmpOpGt, Register: 1, Data: binary.BigEndian.AppendUint16(nil, lastSystemPort)}),
	} {
		inbound.rules = append(inbound.rules, slices.Concat(opens, setConnMark(hostnet.MarkInbound)))
	}
	inbound.rules = append(inbound.rules, markMidstream(nil, hostnet.MarkRecheck)) // also after DNAT
	return inbound
}

// The offsets of the quoted packet's destination in an ICMP error (RFC 792) and in an ICMPv6 error (RFC 4443).
const quotedDestination4, quotedDestination6 = 8 + 16, 8 + 24

// exitErrorChains drop this host's ICMP errors about replies that came through the exit. They would take the uplink, and
// show the server the public address of the site and a part of the packet.
func exitErrorChains(link string, c ExitClient) []chainRules {
	local := restrictTo("exit-error", []string{link}, c.Local, nil)
	output := chainRules{chain: baseChain("exit-errors", nftables.ChainHookOutput, *nftables.ChainPriorityFilter), rules: [][]expr.Any{
		slices.Concat(matchReply(), decide(expr.VerdictAccept)),
	}}
	for _, p := range c.Senders {
		protocol, offset := byte(unix.IPPROTO_ICMP), uint32(quotedDestination4)
		if p.Addr().Is6() {
			protocol, offset = unix.IPPROTO_ICMPV6, quotedDestination6
		}
		output.rules = append(output.rules, slices.Concat([]expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{protocol}},
			&expr.Ct{Key: expr.CtKeySTATE, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, expr.CtStateBitRELATED)},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: uint32(p.Addr().BitLen() / 8)},
		}, matchPrefix(p), jumpTo(local.chain.Name)))
	}
	return []chainRules{local, output}
}
