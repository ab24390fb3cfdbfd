package fw

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"strings"

	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// The functions of this file return parts of nftables rules, which slices.Concat joins to a rule. A match loads a value
// into register 1 and compares it. Quoted text in the comments is the same part in the syntax of nft.

func withVerdict(kind expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: kind}} }

func jumpTo(chain string) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: chain}}
}

func goTo(chain string) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictGoto, Chain: chain}}
}

func count() []expr.Any { return []expr.Any{&expr.Counter{}} }

func countAndDrop() []expr.Any { return slices.Concat(count(), withVerdict(expr.VerdictDrop)) }

func countAndAccept() []expr.Any { return slices.Concat(count(), withVerdict(expr.VerdictAccept)) }

func countAndReturn() []expr.Any { return slices.Concat(count(), withVerdict(expr.VerdictReturn)) }

// hostOrder encodes a number as registers hold marks, interface indexes and conntrack bits.
func hostOrder(n uint32) []byte { return binary.NativeEndian.AppendUint32(nil, n) }

// compareMeta compares an item of the packet's metadata with data.
func compareMeta(key expr.MetaKey, op expr.CmpOp, data []byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: key, Register: 1},
		&expr.Cmp{Op: op, Register: 1, Data: data},
	}
}

// setMeta is "meta key set data".
func setMeta(key expr.MetaKey, data []byte) []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: 1, Data: data},
		&expr.Meta{Key: key, SourceRegister: true, Register: 1},
	}
}

func matchLink(key expr.MetaKey, link string) []expr.Any {
	name := make([]byte, unix.IFNAMSIZ)
	copy(name, link)
	return compareMeta(key, expr.CmpOpEq, name)
}

// matchInput is "iifname link".
func matchInput(link string) []expr.Any { return matchLink(expr.MetaKeyIIFNAME, link) }

// matchOutput is "oifname link".
func matchOutput(link string) []expr.Any { return matchLink(expr.MetaKeyOIFNAME, link) }

func matchFamily(family byte) []expr.Any {
	return compareMeta(expr.MetaKeyNFPROTO, expr.CmpOpEq, []byte{family})
}

func familyOf(p netip.Prefix) byte {
	if p.Addr().Is6() {
		return unix.NFPROTO_IPV6
	}
	return unix.NFPROTO_IPV4
}

// addressField is one of the two addresses in the network header.
type addressField struct{ offset4, offset6 uint32 }

// The offsets of the addresses in the IPv4 header (RFC 791) and in the IPv6 header (RFC 8200).
var (
	source      = addressField{12, 8}
	destination = addressField{16, 24}
)

// loadAddress puts an address of packets of one family into register 1.
func loadAddress(family byte, f addressField) *expr.Payload {
	if family == unix.NFPROTO_IPV6 {
		return &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: f.offset6, Len: 16}
	}
	return &expr.Payload{DestRegister: 1, Base: expr.PayloadBaseNetworkHeader, Offset: f.offset4, Len: 4}
}

func matchAddress(p netip.Prefix, f addressField) []expr.Any {
	family := familyOf(p)
	return slices.Concat(matchFamily(family), []expr.Any{loadAddress(family, f)}, matchPrefix(p))
}

// matchPrefix matches the address in register 1.
func matchPrefix(p netip.Prefix) []expr.Any {
	addr := p.Addr().AsSlice()
	mask := make([]byte, len(addr))
	for bit := range p.Bits() {
		mask[bit/8] |= 0x80 >> (bit % 8)
	}
	size := uint32(len(addr))
	return []expr.Any{
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: size, Mask: mask, Xor: make([]byte, size)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: addr},
	}
}

// matchProtocol is "meta l4proto protocol".
func matchProtocol(protocol byte) []expr.Any {
	return compareMeta(expr.MetaKeyL4PROTO, expr.CmpOpEq, []byte{protocol})
}

// loadTransport puts bytes at an offset from the start of the transport header into register 1.
func loadTransport(offset, size uint32) *expr.Payload {
	return &expr.Payload{Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: size, DestRegister: 1}
}

// compareTransport compares the bytes at an offset from the start of the transport header with data.
func compareTransport(offset uint32, op expr.CmpOp, data []byte) []expr.Any {
	return []expr.Any{
		loadTransport(offset, uint32(len(data))),
		&expr.Cmp{Op: op, Register: 1, Data: data},
	}
}

// The offsets of the ports in a TCP or UDP header.
const (
	sourcePort      = 0
	destinationPort = 2
)

// comparePort compares the port at an offset of the transport header with a number.
func comparePort(offset uint32, op expr.CmpOp, port uint16) []expr.Any {
	return compareTransport(offset, op, binary.BigEndian.AppendUint16(nil, port))
}

func matchProtocolPort(protocol byte, offset uint32, port uint16) []expr.Any {
	return slices.Concat(matchProtocol(protocol), comparePort(offset, expr.CmpOpEq, port))
}

// matchUDPPort matches a UDP port.
func matchUDPPort(offset uint32, port uint16) []expr.Any {
	return matchProtocolPort(unix.IPPROTO_UDP, offset, port)
}

// The offsets of the checksum and the payload in a UDP datagram (RFC 768).
const (
	udpChecksum = 6
	udpPayload  = 8
)

// tcpChecksum is the offset of the checksum in a TCP header (RFC 9293, section 3.1).
const tcpChecksum = 16

// noChecksum tells setPort to update no checksum.
const noChecksum = 0

// matchChecksum compares the checksum of a UDP datagram with zero.
func matchChecksum(op expr.CmpOp) []expr.Any {
	return compareTransport(udpChecksum, op, []byte{0, 0})
}

// setPort rewrites the port at an offset of the transport header. checksum is the offset of the checksum that the kernel
// updates, or noChecksum.
func setPort(offset uint32, port uint16, checksum uint32) []expr.Any {
	write := &expr.Payload{
		OperationType: expr.PayloadWrite, SourceRegister: 1, Base: expr.PayloadBaseTransportHeader, Offset: offset, Len: 2,
	}
	if checksum != noChecksum {
		write.CsumType = expr.CsumTypeInet
		write.CsumOffset = checksum
	}
	return []expr.Any{&expr.Immediate{Register: 1, Data: binary.BigEndian.AppendUint16(nil, port)}, write}
}

// matchUDPPayload matches the datagrams that begin with a payload of 4 to 16 bytes. The first comparison is redundant,
// and excludes other packets without a function call (nft_payload_fast_eval in net/netfilter/nf_tables_core.c).
func matchUDPPayload(payload string) []expr.Any {
	return slices.Concat(
		compareTransport(udpPayload, expr.CmpOpEq, []byte(payload[:4])),
		matchProtocol(unix.IPPROTO_UDP),
		compareTransport(udpPayload, expr.CmpOpEq, []byte(payload)))
}

// matchICMPType matches a message type of ICMP or ICMPv6.
func matchICMPType(protocol, icmpType byte) []expr.Any {
	return slices.Concat(matchProtocol(protocol), compareTransport(0, expr.CmpOpEq, []byte{icmpType}))
}

func matchTCP() []expr.Any { return matchProtocol(unix.IPPROTO_TCP) }

// TCP flags (RFC 9293, section 3.1).
const (
	tcpSYN = 0x02
	tcpRST = 0x04
	tcpACK = 0x10
)

// matchTCPFlags matches if the flags within mask are want. The flags are byte 13 of a TCP header (RFC 9293, section 3.1).
func matchTCPFlags(mask, want byte) []expr.Any {
	return []expr.Any{
		loadTransport(13, 1),
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 1, Mask: []byte{mask}, Xor: []byte{0}},
		&expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: []byte{want}},
	}
}

// matchSYN matches the first two segments of a TCP connection.
func matchSYN() []expr.Any {
	return slices.Concat(matchTCP(), matchTCPFlags(tcpSYN|tcpRST, tcpSYN))
}

// loadPacketMark puts (mark & mask) ^ xor into register 1.
func loadPacketMark(mask, xor uint32) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyMARK, Register: 1},
		&expr.Bitwise{SourceRegister: 1, DestRegister: 1, Len: 4, Mask: hostOrder(mask), Xor: hostOrder(xor)},
	}
}

// matchPacketMark matches the packets that have a mark. Like setPacketMark, it leaves the bits outside of hostnet.MarkMask
// to other programs.
func matchPacketMark(mark uint32) []expr.Any {
	return append(loadPacketMark(hostnet.MarkMask, 0), &expr.Cmp{Op: expr.CmpOpEq, Register: 1, Data: hostOrder(mark)})
}

func setPacketMark(mark uint32) []expr.Any {
	return append(loadPacketMark(^hostnet.MarkMask, mark), &expr.Meta{Key: expr.MetaKeyMARK, SourceRegister: true, Register: 1})
}

// oneRule returns a list with the rule that consists of some parts.
func oneRule(parts ...[]expr.Any) [][]expr.Any { return [][]expr.Any{slices.Concat(parts...)} }

// onEach returns one rule for each link. The rule consists of match(link) and the parts.
func onEach(links []string, match func(link string) []expr.Any, parts ...[]expr.Any) (rules [][]expr.Any) {
	for _, l := range links {
		rules = append(rules, slices.Concat(match(l), slices.Concat(parts...)))
	}
	return rules
}

func accept() []expr.Any { return withVerdict(expr.VerdictAccept) }

// matchOutputPattern is "oifname pattern".
func matchOutputPattern(pattern string) []expr.Any {
	if start, ok := strings.CutSuffix(pattern, "*"); ok {
		return compareMeta(expr.MetaKeyOIFNAME, expr.CmpOpEq, []byte(start))
	}
	return matchOutput(pattern)
}

// matchLocal matches the packets that this host has sent, or with !local the packets that it forwards. Only a forwarded
// packet has an incoming interface.
func matchLocal(local bool) []expr.Any {
	if local {
		return compareMeta(expr.MetaKeyIIF, expr.CmpOpEq, hostOrder(0))
	}
	return compareMeta(expr.MetaKeyIIF, expr.CmpOpNeq, hostOrder(0))
}
