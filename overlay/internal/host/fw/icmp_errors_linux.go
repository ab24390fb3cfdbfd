package fw

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// icmpErrorChains give this host's ICMP errors a source that other sites accept, so that path MTU discovery works.
// An error gets no reply, so the rules need no conntrack.
func icmpErrorChains(link string, from netip.Addr) []chainRules {
	if !from.Is4() {
		return nil
	}
	const (
		unreachable    = 3  // RFC 792
		timeExceeded   = 11 // RFC 792
		headerChecksum = 10 // RFC 791
	)
	c := chainRules{chain: baseChain("icmp-errors", nftables.ChainHookOutput, afterFilters)}
	for _, icmpType := range []byte{unreachable, timeExceeded} {
		match := slices.Concat(matchOutput(link), matchFamily(unix.NFPROTO_IPV4), matchICMPType(unix.IPPROTO_ICMP, icmpType))
		c.rules = append(c.rules, slices.Concat(match, []expr.Any{
			&expr.Immediate{Register: 1, Data: from.AsSlice()},
			&expr.Payload{
				OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: source.offset4, Len: 4,
				CsumType: expr.CsumTypeInet, CsumOffset: headerChecksum,
			},
		}))
	}
	return []chainRules{c}
}
