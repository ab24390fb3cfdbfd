package fw

import (
	"fmt"
	"math"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// The priorities of the chains that count. Only conntrack's confirmation comes later (NF_IP_PRI_CONNTRACK_CONFIRM).
const (
	beforeAll nftables.ChainPriority = math.MinInt32 + 1
	afterAll  nftables.ChainPriority = math.MaxInt32 - 1
)

// transitChains count the packets for Transit. Each chain has its rules for IPv4, then the same for IPv6.
func transitChains(link string) []chainRules {
	const udpHeader = 8
	test := func(payload string) []expr.Any {
		return []expr.Any{
			&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{unix.IPPROTO_UDP}},
			&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: udpHeader, Len: uint32(len(payload))},
			&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte(payload)},
		}
	}
	chain := func(name string, hook *nftables.ChainHook, priority nftables.ChainPriority, rules ...[]expr.Any) chainRules {
		c := chainRules{chain: baseChain(name, hook, priority)}
		for _, family := range []byte{unix.NFPROTO_IPV4, unix.NFPROTO_IPV6} {
			for _, r := range rules {
				c.rules = append(c.rules, slices.Concat(matchFamily(family), r))
			}
		}
		return c
	}
	count, drop := []expr.Any{&expr.Counter{}}, []expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictDrop}}
	in, out := matchLink(expr.MetaKeyIIFNAME, link), matchLink(expr.MetaKeyOIFNAME, link)
	// Before Linux 5.5 postrouting does not know the incoming interface, and only the test packets count.
	forwarded := []expr.Any{&expr.Meta{Key: expr.MetaKeyIIF, Register: 1}, &expr.Cmp{Op: expr.CmpOpNeq, Register: 1, Data: make([]byte, 4)}}
	return []chainRules{
		chain("transit-offered", nftables.ChainHookPrerouting, beforeAll, slices.Concat(in, count)),
		chain("transit-entered", nftables.ChainHookForward, beforeAll, slices.Concat(test(testPayload), count)),
		chain("transit-left", nftables.ChainHookForward, afterAll, slices.Concat(test(testPayload), count)),
		chain("transit-passed", nftables.ChainHookPostrouting, afterAll,
			slices.Concat(test(TestInbound), drop), slices.Concat(out, test(TestOutbound), drop), slices.Concat(test(TestOutbound), drop),
			slices.Concat(in, count), slices.Concat(out, forwarded, count)),
	}
}

// Transit returns the counters of IPv4 and IPv6, and the Generation of the table that has them. It needs Desired.CountTransit.
func (f *Firewall) Transit() (out [2]Transit, generation uint64, _ error) {
	f.turn <- struct{}{}
	defer func() { <-f.turn }()
	var counters [2][]uint64
	for _, c := range transitChains(f.link) {
		n, err := f.readCounters(c.chain.Name)
		if err != nil {
			return out, 0, fmt.Errorf("read the counters of chain %s: %w", c.chain.Name, err)
		}
		if len(n) != len(c.rules) {
			return out, 0, fmt.Errorf("chain %s has %d counters, want %d", c.chain.Name, len(n), len(c.rules))
		}
		counters[0], counters[1] = append(counters[0], n[:len(n)/2]...), append(counters[1], n[len(n)/2:]...)
	}
	for family, n := range counters { // in the order of the rules; n[5] has the test packets that were routed past the overlay
		out[family] = Transit{Offered: n[0], Entered: n[1], Left: n[2], Inbound: n[3] + n[6], Outbound: n[4] + n[7]}
	}
	return out, f.installed, nil
}
