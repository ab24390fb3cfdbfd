package fw

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// clampChain returns the chain that clamps the MSS of the segments that matchSYN has matched.
func clampChain(link string, d Desired) chainRules {
	c := chainRules{chain: &nftables.Chain{Name: "clamp"}}
	// clamp adds the rule that clamps to the route, and unless mtu is 0, the rules that clamp to that MTU.
	clamp := func(match []expr.Any, mtu int) {
		c.rules = append(c.rules, slices.Concat(match, clampToRoute()))
		if mtu != 0 {
			c.rules = append(c.rules,
				slices.Concat(match, matchFamily(unix.NFPROTO_IPV4), clampTo(mtu-headers4)),
				slices.Concat(match, matchFamily(unix.NFPROTO_IPV6), clampTo(mtu-headers6)))
		}
	}
	clamp(matchOutput(link), 0)
	clamp(matchInput(link), d.MTU)
	for _, a := range d.meshAttached() {
		clamp(matchOutput(a.Link), a.MTU)
		clamp(matchInput(a.Link), a.MTU)
	}
	return c
}

// tcpOptionMSS is the kind of the maximum segment size option, a 16-bit number
// after two bytes (RFC 9293, section 3.2).
const tcpOptionMSS = 2

// writeMSS writes register 1 to the MSS option of a segment. The kernel never raises the MSS.
var writeMSS = &expr.Exthdr{SourceRegister: 1, Type: tcpOptionMSS, Offset: 2, Len: 2, Op: expr.ExthdrOpTcpopt}

// clampToRoute is "tcp option maxseg size set rt mtu".
func clampToRoute() []expr.Any {
	return []expr.Any{
		&expr.Rt{Register: 1, Key: expr.RtTCPMSS},
		&expr.Byteorder{SourceRegister: 1, DestRegister: 1, Op: expr.ByteorderHton, Len: 2, Size: 2},
		writeMSS,
	}
}

func clampTo(size int) []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: 1, Data: binary.BigEndian.AppendUint16(nil, uint16(size))},
		writeMSS,
	}
}
