package fw

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// The priorities of the chains that count. Only conntrack's confirmation comes later (NF_IP_PRI_CONNTRACK_CONFIRM).
const (
	beforeAll nftables.ChainPriority = math.MinInt32 + 1
	afterAll  nftables.ChainPriority = math.MaxInt32 - 1
	// afterDefrag follows NF_IP_PRI_CONNTRACK_DEFRAG, so that prerouting counts a datagram once, as the input hook does.
	afterDefrag nftables.ChainPriority = -400 + 1
)

// transitChains count the packets of one family for Transit.
func transitChains(link string, acl bool, family byte) []chainRules {
	const udpHeader = 8
	icmp, unreachable := byte(unix.IPPROTO_ICMP), byte(3) // RFC 792
	if family == unix.NFPROTO_IPV6 {
		icmp, unreachable = unix.IPPROTO_ICMPV6, 1 // RFC 4443
	}
	protocol := func(number byte) []expr.Any {
		return []expr.Any{&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1}, &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{number}}}
	}
	carries := func(number byte, offset uint32, b ...byte) []expr.Any {
		return append(protocol(number),
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: uint32(len(b))},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: b})
	}
	count := func(matches ...[]expr.Any) []expr.Any {
		return slices.Concat(matchFamily(family), slices.Concat(matches...), []expr.Any{&expr.Counter{}})
	}
	isTest := func(payload string) []expr.Any { return carries(unix.IPPROTO_UDP, udpHeader, []byte(payload)...) }
	test := func(payload string, oif []expr.Any) []expr.Any {
		return append(count(oif, isTest(payload)), &expr.Verdict{Kind: expr.VerdictDrop})
	}
	in := matchLink(expr.MetaKeyIIFNAME, link)
	out := append(matchLink(expr.MetaKeyOIFNAME, link), &expr.Meta{Key: expr.MetaKeyPRIORITY, Register: 1},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: binary.NativeEndian.AppendUint32(nil, containedClass)})
	forwarded := func() [][]expr.Any {
		return [][]expr.Any{count(in), count(out), count(in, isTest(TestInbound)), count(out, isTest(TestOutbound))}
	}
	all := []chainRules{
		{baseChain("transit-offered", nftables.ChainHookPrerouting, afterDefrag), [][]expr.Any{count(in)}},
		{baseChain("transit-local", nftables.ChainHookInput, beforeAll), [][]expr.Any{count(in)}},
		{baseChain("transit-entered", nftables.ChainHookForward, beforeAll), forwarded()},
		{baseChain("transit-left", nftables.ChainHookForward, afterAll), append(forwarded(), count(in, protocol(unix.IPPROTO_TCP)), count(in, protocol(icmp)))},
		// Before Linux 5.5 postrouting does not know the incoming interface.
		{baseChain("transit-passed", nftables.ChainHookPostrouting, afterAll), [][]expr.Any{
			test(TestInbound, nil), test(TestOutbound, out), test(TestOutbound, nil), count(out), count(out, carries(icmp, 0, unreachable)),
		}},
	}
	if acl { // around both copies of the chain "arriving"; this order of reading never underestimates the denials
		all = append(all,
			chainRules{baseChain("transit-allowed", nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle+2), [][]expr.Any{count(in)}},
			chainRules{baseChain("transit-judged", nftables.ChainHookPrerouting, *nftables.ChainPriorityMangle-1), [][]expr.Any{count(in)}})
	}
	return all
}

// allTransitChains returns chains that have their rules for IPv4, then the same for IPv6. A single rule before those
// keeps the packets of denied connections out of the counters.
func allTransitChains(link string, acl bool) []chainRules {
	all := transitChains(link, acl, unix.NFPROTO_IPV4)
	for i, c := range transitChains(link, acl, unix.NFPROTO_IPV6) {
		all[i].rules = append(all[i].rules, c.rules...)
		if acl && *c.chain.Hooknum == *nftables.ChainHookForward { // the chain "leaving" drops these packets after that hook
			denied := slices.Concat(matchLink(expr.MetaKeyOIFNAME, link), matchConnMark(hostnet.MarkDenied), []expr.Any{&expr.Counter{}})
			all[i].rules = slices.Insert(all[i].rules, 0, append(denied, decide(expr.VerdictAccept)...))
		}
	}
	return all
}

// Transit returns the counters of IPv4 and IPv6, and the Generation of the table that has them. It needs Desired.CountTransit.
func (f *Firewall) Transit() (out [2]Transit, generation uint64, _ error) {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	var counters [2][]uint64
	for _, c := range allTransitChains(f.link, f.desired != nil && f.desired.Policy.Denies()) {
		n, err := f.readCounters(c.chain.Name)
		if err != nil {
			return out, 0, fmt.Errorf("read the counters of chain %s: %w", c.chain.Name, err)
		}
		if len(n) != len(c.rules) {
			return out, 0, fmt.Errorf("chain %s has %d counters, want %d", c.chain.Name, len(n), len(c.rules))
		}
		n = n[len(n)%2:] // without the rule for denied connections
		counters[0], counters[1] = append(counters[0], n[:len(n)/2]...), append(counters[1], n[len(n)/2:]...)
	}
	for family, c := range counters {
		c = append(c, 0, 0)                                 // without an ACL
		n := func(rule int) int64 { return int64(c[rule]) } // in the order of the rules; 14 has the test packets that were routed past the overlay
		out[family] = Transit{
			In:       Direction{Offered: n(0) - n(1) - (n(18) - n(17)), Entered: n(2), Left: n(6), Passed: n(6), Tests: n(12) + n(4) - n(8)},
			Out:      Direction{Offered: n(3), Entered: n(3), Left: n(7), Passed: n(15), Tests: n(13) + n(5) - n(9)},
			Requests: n(10) + n(11), Unreachable: n(16),
		}
	}
	return out, f.installed, nil
}
