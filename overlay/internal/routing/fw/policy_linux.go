package fw

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/policy"
)

// Bits of linux/netfilter/nf_conntrack_common.h.
const (
	// assured is IPS_ASSURED: a TCP connection has had an answer other than a reset, and a further segment.
	assured = 1 << 2
	// confirmed is IPS_CONFIRMED: the first packet of the connection has passed this host. Unlike "established" it
	// holds for flows without replies.
	confirmed = 1 << 3
)

// aclChains applies the ACL to the first packet of each connection out of the overlay: after
// conntrack, and before foreign DNAT. Names have chains of their own, so that the number of rules is
// the sum of ACL lines and prefixes, not their product.
func aclChains(link string, f policy.Filter, priority nftables.ChainPriority) []chainRules {
	all := []chainRules{{
		chain: baseChain("arriving", nftables.ChainHookPrerouting, priority),
		rules: [][]expr.Any{
			slices.Concat(matchLink(expr.MetaKeyIIFNAME, link), jumpTo("ongoing")),
			slices.Concat(matchLink(expr.MetaKeyIIFNAME, link), jumpTo("judged")),
		},
	}, {
		chain: &nftables.Chain{Name: "judged"},
	}, ongoingChain()}
	all = append(all, leavingChains(link, priority)...)
	groups := make(map[policy.Rule]string)
	for _, r := range f.Rules {
		then := decide(expr.VerdictAccept)
		if !r.Allow {
			then = []expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}}
		}
		if key := (policy.Rule{From: r.From, Allow: r.Allow}); r.From.Named() {
			if groups[key] == "" {
				groups[key] = fmt.Sprint("senders-", r.Line)
				group := chainRules{chain: &nftables.Chain{Name: groups[key]}}
				for _, p := range f.Groups[r.From] {
					group.rules = append(group.rules, slices.Concat(matchAddress(p, source), then))
				}
				all = append(all, group)
			}
			then = jumpTo(groups[key])
		}
		all[1].rules = append(all[1].rules, slices.Concat(matchRule(r), then))
		if r.Protocol == policy.ICMP {
			r.Protocol = policy.ICMPv6
			all[1].rules = append(all[1].rules, slices.Concat(matchRule(r), then))
		}
	}
	return all
}

// TCP flags (RFC 9293, section 3.1).
const (
	tcpSYN = 0x02
	tcpRST = 0x04
	tcpACK = 0x10
)

// ongoingChain accepts what belongs to a connection that has begun. Conntrack may not know it: after a failover or a
// reboot, or if it is older than the first deny rule. So segments that cannot open a connection also pass from the
// port of a server to that of a client. They create a conntrack entry, which is why a SYN always meets the rules.
func ongoingChain() chainRules {
	toClient := slices.Concat(matchTCP(), matchEphemeral(sourcePort, false), matchEphemeral(destinationPort, true))
	acknowledges := slices.Concat(toClient, matchTCPFlags(tcpSYN|tcpACK, tcpACK))
	return chainRules{chain: &nftables.Chain{Name: "ongoing"}, rules: [][]expr.Any{
		slices.Concat(matchTCP(), matchTCPFlags(tcpSYN|tcpACK, tcpSYN), decide(expr.VerdictReturn)),
		slices.Concat(matchConnMark(hostnet.MarkRecheck), matchTCP(), decide(expr.VerdictReturn)),
		slices.Concat(matchStatus(confirmed, true), decide(expr.VerdictAccept)),
		slices.Concat(acknowledges, setConnMark(hostnet.MarkAssumed)),
		slices.Concat(acknowledges, decide(expr.VerdictAccept)),
		slices.Concat(toClient, matchTCPFlags(tcpSYN|tcpRST, tcpRST), decide(expr.VerdictAccept)),
	}}
}

// ICMP types (RFC 792, RFC 4443).
const (
	icmpEchoReply   = 0
	icmpv6TooBig    = 2
	icmpv6EchoReply = 129
)

// leavingChains see what goes into the overlay for connections that conntrack has not seen begin.
//
// A segment to the port of a client makes conntrack take the server for the initiator, and the client's segments for
// replies. These must meet the rules instead. And a reset or an ICMP error in answer to a segment that ongoingChain
// let pass by its ports would tell a denied site which hosts exist.
func leavingChains(link string, priority nftables.ChainPriority) []chainRules {
	out := matchLink(expr.MetaKeyOIFNAME, link)
	invalid := []expr.Any{ // also without an entry
		&expr.Ct{Register: 1, Key: expr.CtKeySTATE},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, expr.CtStateBitINVALID)},
	}
	icmp, icmpv6 := matchRule(policy.Rule{Protocol: policy.ICMP}), matchRule(policy.Rule{Protocol: policy.ICMPv6})
	ofType := func(kind byte) []expr.Any {
		return []expr.Any{&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Len: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{kind}}}
	}
	drop := []expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}}
	return []chainRules{{
		chain: baseChain("leaving", nftables.ChainHookPostrouting, priority),
		rules: [][]expr.Any{
			slices.Concat(out, matchStatus(confirmed, false), matchTCP(), matchTCPFlags(tcpSYN, 0), matchEphemeral(destinationPort, true), setConnMark(hostnet.MarkRecheck)),
			slices.Concat(out, matchStatus(assured, false), matchConnMark(hostnet.MarkAssumed), jumpTo("rejections")),
			slices.Concat(out, invalid, jumpTo("rejections")),
		},
	}, {
		chain: &nftables.Chain{Name: "rejections"},
		rules: [][]expr.Any{
			slices.Concat(matchTCP(), matchTCPFlags(tcpRST, tcpRST), matchEphemeral(sourcePort, true), matchEphemeral(destinationPort, false), drop),
			slices.Concat(icmp, ofType(icmpEchoReply), decide(expr.VerdictReturn)),
			slices.Concat(icmpv6, ofType(icmpv6EchoReply), decide(expr.VerdictReturn)),
			slices.Concat(icmpv6, ofType(icmpv6TooBig), decide(expr.VerdictReturn)),
			slices.Concat(icmp, drop),
			slices.Concat(icmpv6, drop),
		},
	}}
}

func decide(kind expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: kind}} }

func matchTCP() []expr.Any { return matchRule(policy.Rule{Protocol: policy.TCP}) }

// Where the ports are in a transport header.
const (
	sourcePort      = 0
	destinationPort = 2
)

// matchEphemeral matches a port that is, or is not, in the range of clients.
func matchEphemeral(offset uint32, is bool) []expr.Any {
	op := expr.CmpOpLt
	if is {
		op = expr.CmpOpGte
	}
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 2},
		&expr.Cmp{Op: op, Register: 1, Data: binary.BigEndian.AppendUint16(nil, policy.EphemeralPorts)},
	}
}

// loadConnMark puts (mark & mask) ^ xor into register 1.
func loadConnMark(mask, xor uint32) []expr.Any {
	return []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeyMARK},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binary.NativeEndian.AppendUint32(nil, mask), Xor: binary.NativeEndian.AppendUint32(nil, xor)},
	}
}

func matchConnMark(mark uint32) []expr.Any {
	return append(loadConnMark(hostnet.MarkMask, 0), &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, mark)})
}

func setConnMark(mark uint32) []expr.Any {
	return append(loadConnMark(^hostnet.MarkMask, mark), &expr.Ct{Register: 1, SourceRegister: true, Key: expr.CtKeyMARK})
}

func matchRule(r policy.Rule) (match []expr.Any) {
	if r.Protocol != 0 {
		match = append(match, &expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{byte(r.Protocol)}})
	}
	if r.Low != 0 {
		match = append(match, &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: destinationPort, Len: 2},
			&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: binary.BigEndian.AppendUint16(nil, r.Low)},
			&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: binary.BigEndian.AppendUint16(nil, r.High)})
	}
	if r.From.Prefix.IsValid() {
		match = append(match, matchAddress(r.From.Prefix, source)...)
	}
	if r.To.Prefix.IsValid() {
		match = append(match, matchAddress(r.To.Prefix, destination)...)
	}
	return match
}
