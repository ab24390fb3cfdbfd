package fw

import (
	"encoding/binary"
	"slices"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// clampAttached returns the rules that clamp the MSS on an attached interface.
func clampAttached(a Attached) [][]expr.Any {
	var rules [][]expr.Any
	for _, key := range []expr.MetaKey{expr.MetaKeyOIFNAME, expr.MetaKeyIIFNAME} {
		rules = append(rules,
			slices.Concat(matchLink(key, a.Link), matchSYN(), clampToRoute()),
			slices.Concat(matchLink(key, a.Link), matchFamily(unix.NFPROTO_IPV4), matchSYN(), clampTo(a.MTU-headers4)),
			slices.Concat(matchLink(key, a.Link), matchFamily(unix.NFPROTO_IPV6), matchSYN(), clampTo(a.MTU-headers6)))
	}
	return rules
}

// tcpOptionMSS is the kind of the maximum segment size option, a 16-bit number
// after two bytes (RFC 9293, section 3.2).
const tcpOptionMSS = 2

var writeMSS = &expr.Exthdr{SourceRegister: 1, Type: tcpOptionMSS, Offset: 2, Len: 2, Op: expr.ExthdrOpTcpopt}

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
