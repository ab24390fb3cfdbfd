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

// confirmed is IPS_CONFIRMED of linux/netfilter/nf_conntrack_common.h: the first packet of the connection has passed
// this host. Unlike "established" it holds for flows without replies.
const confirmed = 1 << 3

// aclChains applies the ACL to the first packet of each connection out of the overlay: after
// conntrack, and before foreign DNAT. Names have chains of their own, so that the number of rules is
// the sum of ACL lines and prefixes, not their product.
//
// An ACL that denies nothing only tracks connections, so that its first deny rule knows who has opened them.
func aclChains(link string, f policy.Filter, priority nftables.ChainPriority) []chainRules {
	in, out := matchLink(expr.MetaKeyIIFNAME, link), matchLink(expr.MetaKeyOIFNAME, link)
	arriving := chainRules{baseChain("arriving", nftables.ChainHookPrerouting, priority), [][]expr.Any{markMidstream(in, hostnet.MarkAssumed)}}
	leaving := chainRules{baseChain("leaving", nftables.ChainHookPostrouting, priority), [][]expr.Any{markMidstream(out, hostnet.MarkRecheck)}}
	if !f.Denies() {
		return []chainRules{arriving, leaving}
	}
	arriving.rules = slices.Concat([][]expr.Any{slices.Concat(in, jumpTo("ongoing"))}, arriving.rules, [][]expr.Any{slices.Concat(in, jumpTo("judged"))})
	leaving.rules = append(leaving.rules, dropDenied(out))
	all := []chainRules{arriving, {chain: &nftables.Chain{Name: "judged"}}, ongoingChain(), leaving}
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

// ongoingChain decides about the packets of connections that conntrack knows. A SYN always meets the rules, because an
// entry may outlive its connection.
func ongoingChain() chainRules {
	return chainRules{chain: &nftables.Chain{Name: "ongoing"}, rules: [][]expr.Any{
		slices.Concat(matchTCP(), matchTCPFlags(tcpSYN|tcpACK, tcpSYN), decide(expr.VerdictReturn)),
		slices.Concat(matchConnMark(hostnet.MarkRecheck), matchTCP(), decide(expr.VerdictReturn)),
		dropDenied(nil),
		slices.Concat(matchStatus(confirmed, true), decide(expr.VerdictAccept)),
	}}
}

// markMidstream marks the entry that conntrack makes for a TCP connection whose SYN it has not seen, as after a reboot.
func markMidstream(match []expr.Any, mark hostnet.Mark) []expr.Any {
	return slices.Concat(match, matchStatus(confirmed, false), matchTCP(), matchTCPFlags(tcpSYN, 0), setConnMark(mark))
}

func dropDenied(match []expr.Any) []expr.Any {
	return slices.Concat(match, matchConnMark(hostnet.MarkDenied), []expr.Any{&expr.Counter{}}, decide(expr.VerdictDrop))
}

func decide(kind expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: kind}} }

func matchTCP() []expr.Any { return matchRule(policy.Rule{Protocol: policy.TCP}) }

// Where the ports are in a transport header.
const (
	sourcePort      = 0
	destinationPort = 2
)

// loadConnMark puts (mark & mask) ^ xor into register 1.
func loadConnMark(mask, xor uint32) []expr.Any {
	return []expr.Any{
		&expr.Ct{Register: 1, Key: expr.CtKeyMARK},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: binary.NativeEndian.AppendUint32(nil, mask), Xor: binary.NativeEndian.AppendUint32(nil, xor)},
	}
}

func matchConnMark(mark hostnet.Mark) []expr.Any {
	return append(loadConnMark(hostnet.MarkMask, 0), &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, uint32(mark))})
}

func setConnMark(mark hostnet.Mark) []expr.Any {
	return append(loadConnMark(^hostnet.MarkMask, uint32(mark)), &expr.Ct{Register: 1, SourceRegister: true, Key: expr.CtKeyMARK})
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
