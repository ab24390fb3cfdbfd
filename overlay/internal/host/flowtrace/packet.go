package flowtrace

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
)

// Probe is a flow whose packets can be told from all others, also after NAT has changed their addresses and ports.
//
// For TCP, Token is the sequence number of the SYN. The client's later segments then have the sequence number Token+1,
// and the server's reply acknowledges Token+1. For a ping or a UDP datagram, the payload begins with the upper half of
// Token. An ICMP error is recognised by the packet that it quotes.
type Probe struct {
	Protocol string // tcp, udp or icmp
	Port     uint16 // of the server
	Token    uint32 // random
}

// Kind is the role of a packet in a Probe.
type Kind int

// The kinds of packets.
const (
	Other        Kind = iota // no packet, or not a packet of the probe
	Request                  // a TCP SYN, a datagram or an echo request
	LargeRequest             // a request of the size of the MTU; for TCP a data segment
	Reply                    // an answer of the server; for TCP a SYN-ACK or a reset
	LargeReply               // a datagram or an echo reply of the server with at least largeFrom bytes
	Reset                    // a TCP reset of the client
	Error                    // an ICMP error other than TooBig
	TooBig                   // "fragmentation needed" or "packet too big"
	kinds                    // the number of kinds
)

// Packet is what the headers of a packet say.
type Packet struct {
	Kind       Kind
	From, To   netip.AddrPort // the ports are 0 for ICMP
	Size       int
	TTL        byte
	Seq, Ack   uint32 // of TCP
	Refused    bool   // a TCP reset, or "port unreachable"
	MSS        int    // of a SYN-ACK; 0 if it is not known
	Type, Code byte   // of ICMP
}

// String describes the packet for the text of a finding, as in "the reply from A to B".
func (p Packet) String() string {
	end := func(a netip.AddrPort) string {
		if a.Port() == 0 {
			return a.Addr().String()
		}
		return a.String()
	}
	what := map[Kind]string{
		Reply: "the reply", LargeReply: "the reply", Error: "the ICMP error", TooBig: `the ICMP error "packet too big"`,
	}[p.Kind]
	if what == "" {
		what = "the packet"
	}
	if p.Kind == LargeRequest || p.Kind == LargeReply {
		what += fmt.Sprintf(" of %d bytes", p.Size)
	}
	return fmt.Sprintf("%s from %s to %s", what, end(p.From), end(p.To))
}

// Numbers of RFC 791, RFC 8200, RFC 9293, RFC 768, RFC 792 and RFC 4443.
const (
	protoICMP, protoTCP, protoUDP, protoICMPv6 = 1, 6, 17, 58
	flagSYN, flagRST, flagPSH, flagACK         = 0x02, 0x04, 0x08, 0x10
	header4, header6, headerICMP               = 20, 40, 8
)

const (
	headerTCP = 20 // without options
	optionMSS = 2  // the kind of that TCP option
)

// These are the types of ICMP (RFC 792) and ICMPv6 (RFC 4443).
const (
	icmpEchoReply    = 0
	icmpUnreachable  = 3
	icmpEchoRequest  = 8
	icmpTimeExceeded = 11

	icmpv6Unreachable  = 1
	icmpv6TooBig       = 2
	icmpv6TimeExceeded = 3
	icmpv6EchoRequest  = 128
	icmpv6EchoReply    = 129
)

// largeFrom is the size from which a packet counts as large. The smallest MTU of a tunnel is 1280.
const largeFrom = 1000

// ClientPort returns the source port, one of Linux's ephemeral ports.
func (p Probe) ClientPort() uint16 { return uint16(32768 + p.Token%28000) }

// payload is a DNS query for the NS records of the root (RFC 1035, section 4.1), so that the most common UDP service answers.
// The ID of the query is the upper half of the token.
func (p Probe) payload() []byte {
	return []byte{byte(p.Token >> 24), byte(p.Token >> 16), 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1}
}

// words returns the 32-bit values by which a filter recognises the packets of the probe, and ICMP errors about them. A
// packet must match one of the words. The offsets count from the transport header, and ascend.
func (p Probe) words(ipv6 bool) []fw.Word {
	quoted := uint32(headerICMP + header4) // the offset of the transport header that an ICMP error quotes
	if ipv6 {
		quoted = headerICMP + header6
	}
	inPayload := binary.BigEndian.Uint32(p.payload())
	switch p.Protocol {
	case "tcp":
		return []fw.Word{
			{Offset: 4, Value: p.Token},              // the sequence number of the SYN
			{Offset: 4, Value: p.Token + 1},          // the sequence number of the client's later segments
			{Offset: 8, Value: p.Token + 1},          // the acknowledgement number of the server's reply
			{Offset: 8, Value: inPayload},            // the payload of the pings of Examine
			{Offset: quoted + 4, Value: p.Token},     // an ICMP error about the SYN
			{Offset: quoted + 4, Value: p.Token + 1}, // an ICMP error about a later segment
		}
	case "udp":
		return []fw.Word{
			{Value: uint32(p.Port)<<16 | uint32(p.ClientPort())}, // the ports of a reply
			{Offset: 8, Value: inPayload},                        // the payload of a request, after the 8 bytes of the UDP or ICMP header
			{Offset: quoted + 8, Value: inPayload},               // the same in the quote of an ICMP error
		}
	}
	return []fw.Word{{Offset: 8, Value: inPayload}, {Offset: quoted + 8, Value: inPayload}}
}

// Build returns an IP packet of the probe. Of packet it uses Kind, the addresses, Ack, and the Size of a LargeRequest. For
// TCP, Build makes a Reply as a SYN-ACK. For UDP and ICMP, it always makes a request.
func (p Probe) Build(packet Packet) []byte {
	from, to := packet.From.Addr(), packet.To.Addr()
	be := binary.BigEndian
	protocol, body, checksumAt := p.buildTransport(packet)
	const hopLimit, dontFragment = 64, 0x40
	addresses := slices.Concat(from.AsSlice(), to.AsSlice())
	header := []byte{0x60, 0, 0, 0, 0, 0, protocol, hopLimit} // the IPv6 header up to the addresses
	if to.Is4() {
		header = []byte{0x45, 0, 0, 0, 0, 0, dontFragment, 0, hopLimit, protocol, 0, 0}
	}
	header = append(header, addresses...)
	body = append(body, make([]byte, max(0, packet.Size-len(header)-len(body)))...) // pad with zeros to packet.Size
	// This layout has the same checksum as the pseudo-headers of both IPv4 and IPv6.
	pseudoHeader := be.AppendUint16(append(addresses, 0, protocol), uint16(len(body)))
	switch protocol {
	case protoUDP:
		be.PutUint16(body[4:], uint16(len(body))) // the UDP length
	case protoICMP: // the checksum of ICMP for IPv4 covers no pseudo-header
		pseudoHeader = nil
	}
	be.PutUint16(body[checksumAt:], checksum(slices.Concat(pseudoHeader, body)))
	if to.Is4() {
		be.PutUint16(header[2:], uint16(len(header)+len(body))) // the total length
		be.PutUint16(header[10:], checksum(header))
	} else {
		be.PutUint16(header[4:], uint16(len(body))) // the payload length
	}
	return append(header, body...)
}

// buildTransport returns the IP protocol of a packet, its transport header with the payload, and the offset of the
// checksum in that header. The checksum and the UDP length are still zero.
func (p Probe) buildTransport(packet Packet) (protocol byte, body []byte, checksumAt int) {
	be := binary.BigEndian
	ports := be.AppendUint16(be.AppendUint16(nil, p.ClientPort()), p.Port)
	echoID, echoSequence := ports[:2], []byte{0, 1}
	switch {
	case p.Protocol == "tcp":
		return protoTCP, p.buildTCP(packet, ports), 16
	case p.Protocol == "udp":
		return protoUDP, slices.Concat(ports, make([]byte, 4), p.payload()), 6
	case packet.To.Addr().Is4():
		return protoICMP, slices.Concat([]byte{icmpEchoRequest, 0, 0, 0}, echoID, echoSequence, p.payload()), 2
	default:
		return protoICMPv6, slices.Concat([]byte{icmpv6EchoRequest, 0, 0, 0}, echoID, echoSequence, p.payload()), 2
	}
}

// buildTCP returns the TCP header of a packet, without its checksum. ports has the client's port and then the server's.
func (p Probe) buildTCP(packet Packet, ports []byte) []byte {
	// The default is a data segment of the client.
	seq, ack := p.Token+1, packet.Ack
	flags := byte(flagPSH | flagACK)
	var options []byte
	switch packet.Kind {
	case Request:
		seq = p.Token
		flags = flagSYN
		options = []byte{optionMSS, 4, 1460 >> 8, 1460 & 0xff} // the MSS of Ethernet
	case Reply:
		seq, ack = ^p.Token, p.Token+1 // the server's sequence number is arbitrary
		flags = flagSYN | flagACK
		ports = slices.Concat(ports[2:], ports[:2]) // from the server to the client
	case Reset:
		flags = flagRST
	}
	be := binary.BigEndian
	dataOffset := byte(5+len(options)/4) << 4                 // the length of the header in 32-bit words, in the upper four bits
	rest := []byte{dataOffset, flags, 0xfa, 0xf0, 0, 0, 0, 0} // with a window of 64240, the checksum and the urgent pointer
	return slices.Concat(be.AppendUint32(be.AppendUint32(ports, seq), ack), rest, options)
}

// checksum returns the Internet checksum of b (RFC 1071).
func checksum(b []byte) uint16 {
	var sum uint32
	for i, octet := range b {
		sum += uint32(octet) << (8 * (1 - i%2)) // an octet at an even offset is the high byte of its word
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

// parse reads the headers of an IP packet that has one of the probe's words. An unreadable packet is of kind Other.
func (p Probe) parse(b []byte) (packet Packet) {
	be := binary.BigEndian
	var protocol byte
	var from, to netip.Addr
	// Read the IP header, and advance b to the transport header.
	switch {
	case len(b) >= header6 && b[0]>>4 == 6:
		from, to = netip.AddrFrom16([16]byte(b[8:])), netip.AddrFrom16([16]byte(b[24:]))
		protocol = b[6]
		packet.TTL = b[7]
		packet.Size = header6 + int(be.Uint16(b[4:]))
		b = b[header6:]
	// The low four bits of the first byte are the length of an IPv4 header, in 32-bit words.
	case len(b) >= header4 && b[0]>>4 == 4 && len(b) >= 4*int(b[0]&15):
		from, to = netip.AddrFrom4([4]byte(b[12:])), netip.AddrFrom4([4]byte(b[16:]))
		protocol = b[9]
		packet.TTL = b[8]
		packet.Size = int(be.Uint16(b[2:]))
		b = b[4*int(b[0]&15):]
	}
	minHeader := headerICMP // also the size of a UDP header
	if protocol == protoTCP {
		minHeader = headerTCP
	}
	if len(b) < minHeader {
		return Packet{}
	}
	packet.From, packet.To = netip.AddrPortFrom(from, be.Uint16(b)), netip.AddrPortFrom(to, be.Uint16(b[2:]))
	switch {
	case protocol == protoTCP && p.Protocol == "tcp":
		p.parseTCP(&packet, b)
		return packet
	case protocol == protoUDP && p.Protocol == "udp":
		if packet.To.Port() == p.ClientPort() {
			packet.Kind = Reply
		} else if packet.From.Port() == p.ClientPort() || packet.To.Port() == p.Port {
			packet.Kind = Request
		}
	case protocol == protoICMP, protocol == protoICMPv6:
		packet.From, packet.To = netip.AddrPortFrom(from, 0), netip.AddrPortFrom(to, 0)
		packet.Type, packet.Code = b[0], b[1]
		packet.Kind, packet.Refused = classifyICMP(protocol, packet.Type, packet.Code)
	}
	if packet.Size >= largeFrom {
		switch packet.Kind {
		case Request:
			packet.Kind = LargeRequest
		case Reply:
			packet.Kind = LargeReply
		}
	}
	return packet
}

// classifyICMP returns the Kind of an ICMP or ICMPv6 message, and whether the message is "port unreachable".
func classifyICMP(protocol, icmpType, code byte) (kind Kind, portUnreachable bool) {
	const codePort, codeFragmentationNeeded, codePortV6 = 3, 4, 4 // codes of "destination unreachable"
	if protocol == protoICMPv6 {
		byType := map[byte]Kind{
			icmpv6EchoRequest: Request, icmpv6EchoReply: Reply, icmpv6Unreachable: Error, icmpv6TooBig: TooBig, icmpv6TimeExceeded: Error,
		}
		return byType[icmpType], icmpType == icmpv6Unreachable && code == codePortV6
	}
	if icmpType == icmpUnreachable && code == codeFragmentationNeeded {
		return TooBig, false
	}
	byType := map[byte]Kind{icmpEchoRequest: Request, icmpEchoReply: Reply, icmpUnreachable: Error, icmpTimeExceeded: Error}
	return byType[icmpType], icmpType == icmpUnreachable && code == codePort
}

// parseTCP fills packet from the TCP header b. The sequence and acknowledgement numbers decide the Kind.
func (p Probe) parseTCP(packet *Packet, b []byte) {
	be := binary.BigEndian
	flags := b[13] & (flagSYN | flagRST | flagACK)
	packet.Seq, packet.Ack = be.Uint32(b[4:]), be.Uint32(b[8:])
	packet.Refused = flags&flagRST != 0
	switch fromClient := packet.Seq == p.Token+1; {
	case flags == flagSYN && packet.Seq == p.Token:
		packet.Kind = Request
	case fromClient && packet.Refused:
		packet.Kind = Reset
	case fromClient && packet.Size >= largeFrom:
		packet.Kind = LargeRequest
	case packet.Ack == p.Token+1 && flags&(flagSYN|flagRST) != 0:
		packet.Kind = Reply
	}
	hasOptions := len(b) >= headerTCP+4 && b[12]>>4 > headerTCP/4
	if hasOptions && b[headerTCP] == optionMSS { // the common stacks put this option first
		packet.MSS = int(be.Uint16(b[headerTCP+2:]))
	}
}
