package fw

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Where the two chains stand that join the kernel's WireGuard with the port of the
// gateway. Filters have decided about a packet by the port that it was sent to before it
// is handed over, and connection tracking sees what leaves with the port of the gateway:
// its priorities are −200, and INT_MAX for the end of input (nf_tables and
// linux/netfilter_ipv4.h).
const (
	beforeTracking = -310
	afterFilters   = 400
)

// Fields of the UDP header in bytes (RFC 768), and where its payload begins.
const (
	udpSource   = 0
	udpTarget   = 2
	udpChecksum = 6
	udpPayload  = 8
)

// joinPorts are the chains that join the ports.
func joinPorts(p Ports, unjoined ...netip.AddrPort) []chainRules {
	in := chainRules{chain: baseChain("port-in", nftables.ChainHookInput, afterFilters)}
	for _, from := range unjoined {
		in.rules = append(in.rules, slices.Concat(matchAddress(netip.PrefixFrom(from.Addr(), from.Addr().BitLen()), source),
			matchPort(udpSource, from.Port()), []expr.Any{&expr.Verdict{Kind: expr.VerdictReturn}}))
	}
	in.rules = append(in.rules, slices.Concat(matchPort(udpTarget, p.Outer), matchFramedProbe(), []expr.Any{&expr.Verdict{Kind: expr.VerdictReturn}}))
	in.rules = append(in.rules, // a datagram may have no checksum
		slices.Concat(matchPort(udpTarget, p.Outer), matchWireGuard(), matchChecksum(expr.CmpOpEq), setPort(udpTarget, p.Inner, noChecksum)),
		slices.Concat(matchPort(udpTarget, p.Outer), matchWireGuard(), matchChecksum(expr.CmpOpNeq), setPort(udpTarget, p.Inner, udpChecksum)))
	out := chainRules{
		chain: baseChain("port-out", nftables.ChainHookOutput, beforeTracking),
		rules: [][]expr.Any{slices.Concat(matchPort(udpSource, p.Inner), setPort(udpSource, p.Outer, udpChecksum))},
	}
	return []chainRules{in, out}
}

// matchChecksum compares the checksum of a UDP datagram with zero.
func matchChecksum(op expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: udpChecksum, Len: 2},
		&expr.Cmp{Op: op, Register: 1, Data: []byte{0, 0}},
	}
}

// matchPort matches a UDP port.
func matchPort(field uint32, port uint16) []expr.Any {
	return matchProtocolPort(unix.IPPROTO_UDP, field, port)
}

func matchProtocolPort(protocol byte, field uint32, port uint16) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: 1},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{protocol}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: field, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: binary.BigEndian.AppendUint16(nil, port)},
	}
}

// matchWireGuard matches message types 1 to 4, a byte followed by three zeros (WireGuard
// paper, section 5.4). Only framed probes begin like that too.
func matchWireGuard() []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: udpPayload + 1, Len: 3},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{0, 0, 0}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: udpPayload, Len: 1},
		&expr.Cmp{Op: expr.CmpOpGte, Register: 1, Data: []byte{1}},
		&expr.Cmp{Op: expr.CmpOpLte, Register: 1, Data: []byte{4}},
	}
}

// matchFramedProbe matches a probe in the frame of a WireGuard message (docs/dev/protocol.md, section 3).
func matchFramedProbe() []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: udpPayload + 4, Len: 2},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{0x80, 1}},
		&expr.Payload{DestRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: udpPayload + 132, Len: 12},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: make([]byte, 12)},
	}
}

const noChecksum = 0

// setPort rewrites a port, and updates the checksum at an offset unless that is noChecksum.
func setPort(field uint32, port uint16, checksum uint32) []expr.Any {
	write := &expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: field, Len: 2,
	}
	if checksum != noChecksum {
		write.CsumType, write.CsumOffset = expr.CsumTypeInet, checksum
	}
	return []expr.Any{&expr.Immediate{Register: 1, Data: binary.BigEndian.AppendUint16(nil, port)}, write}
}

// CanJoin reports whether this host can join ports and match the time, as the kernel's WireGuard needs. Errors are those of Open.
func CanJoin(link string) error {
	f := &Firewall{table: TableName(link) + "-try"}
	chains := joinPorts(Ports{Outer: 1, Inner: 1}) // a rule for a port that is unused here
	chains = append(chains, expiryChains(link, []Expiry{{At: time.Now()}})...)
	var comments []string
	for _, c := range chains {
		for range c.rules {
			comments = append(comments, commentPrefix+"try")
		}
	}
	err := f.set(chains, comments)
	if err == nil {
		err = f.remove()
	}
	if err != nil && !errors.Is(err, errUnsteady) {
		return fmt.Errorf("firewall: %w", err)
	}
	return nil
}
