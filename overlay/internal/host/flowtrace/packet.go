package flowtrace

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
)

// Probe is a flow whose packets can be told from all others, also after NAT: its token is the sequence number of a TCP
// SYN, and the beginning of the payload of a ping or a datagram.
type Probe struct {
	Protocol string // tcp, udp or icmp
	Port     uint16 // of the server
	Token    uint32 // random
}

// Kind is the role of a packet in a Probe.
type Kind int

// The kinds of packets.
const (
	Other        Kind = iota
	Request           // a TCP SYN, a datagram or an echo request
	LargeRequest      // one of the size of the MTU; for TCP a data segment
	Reply             // for TCP a SYN-ACK or a reset
	LargeReply
	Reset  // of the client
	Error  // an ICMP error other than TooBig
	TooBig // "fragmentation needed" or "packet too big"
	kinds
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

func (p Packet) String() string {
	end := func(a netip.AddrPort) string {
		if a.Port() == 0 {
			return a.Addr().String()
		}
		return a.String()
	}
	what := map[Kind]string{Reply: "the reply", LargeReply: "the reply", Error: "the ICMP error", TooBig: `the ICMP error "packet too big"`}[p.Kind]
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

// largeFrom is the size from which a packet counts as large. The smallest MTU of a tunnel is 1280.
const largeFrom = 1000

// ClientPort returns the source port, one of Linux's ephemeral ports.
func (p Probe) ClientPort() uint16 { return uint16(32768 + p.Token%28000) }

// payload is a DNS query for the NS records of the root (RFC 1035, section 4.1), so that the most common UDP service answers.
func (p Probe) payload() []byte {
	return []byte{byte(p.Token >> 24), byte(p.Token >> 16), 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 1}
}

// words returns where the packets of the probe, and ICMP errors about them, have the token. The offsets ascend.
func (p Probe) words(ipv6 bool) []fw.Word {
	quoted := uint32(headerICMP + header4)
	if ipv6 {
		quoted = headerICMP + header6
	}
	inPayload := binary.BigEndian.Uint32(p.payload())
	switch p.Protocol {
	case "tcp":
		return []fw.Word{
			{Offset: 4, Value: p.Token}, {Offset: 4, Value: p.Token + 1}, {Offset: 8, Value: p.Token + 1}, {Offset: 8, Value: inPayload},
			{Offset: quoted + 4, Value: p.Token}, {Offset: quoted + 4, Value: p.Token + 1},
		}
	case "udp":
		return []fw.Word{{Value: uint32(p.Port)<<16 | uint32(p.ClientPort())}, {Offset: 8, Value: inPayload}, {Offset: quoted + 8, Value: inPayload}}
	}
	return []fw.Word{{Offset: 8, Value: inPayload}, {Offset: quoted + 8, Value: inPayload}}
}

// Build returns a packet of the probe. It uses Kind, the addresses, Ack, and the Size of a LargeRequest. A Reply is a SYN-ACK.
func (p Probe) Build(packet Packet) []byte {
	from, to := packet.From.Addr(), packet.To.Addr()
	be := binary.BigEndian
	ports := be.AppendUint16(be.AppendUint16(nil, p.ClientPort()), p.Port)
	var protocol byte
	var body []byte
	var checksumAt int
	switch {
	case p.Protocol == "tcp":
		seq, ack, flags, options := p.Token+1, packet.Ack, byte(flagPSH|flagACK), []byte(nil)
		switch packet.Kind {
		case Request:
			seq, flags, options = p.Token, flagSYN, []byte{2, 4, 1460 >> 8, 1460 & 0xff} // the MSS of Ethernet
		case Reply:
			seq, ack, flags, ports = ^p.Token, p.Token+1, flagSYN|flagACK, slices.Concat(ports[2:], ports[:2])
		case Reset:
			flags = flagRST
		}
		protocol, checksumAt = protoTCP, 16
		body = slices.Concat(be.AppendUint32(be.AppendUint32(ports, seq), ack), []byte{byte(5+len(options)/4) << 4, flags, 0xfa, 0xf0, 0, 0, 0, 0}, options)
	case p.Protocol == "udp":
		protocol, checksumAt, body = protoUDP, 6, slices.Concat(ports, make([]byte, 4), p.payload())
	case to.Is4():
		protocol, checksumAt, body = protoICMP, 2, slices.Concat([]byte{8, 0, 0, 0}, ports[:2], []byte{0, 1}, p.payload())
	default:
		protocol, checksumAt, body = protoICMPv6, 2, slices.Concat([]byte{128, 0, 0, 0}, ports[:2], []byte{0, 1}, p.payload())
	}
	const hopLimit, dontFragment = 64, 0x40
	addresses, header := slices.Concat(from.AsSlice(), to.AsSlice()), []byte{0x60, 0, 0, 0, 0, 0, protocol, hopLimit}
	if to.Is4() {
		header = []byte{0x45, 0, 0, 0, 0, 0, dontFragment, 0, hopLimit, protocol, 0, 0}
	}
	header = append(header, addresses...)
	body = append(body, make([]byte, max(0, packet.Size-len(header)-len(body)))...)
	pseudoHeader := be.AppendUint16(append(addresses, 0, protocol), uint16(len(body)))
	switch protocol {
	case protoUDP:
		be.PutUint16(body[4:], uint16(len(body)))
	case protoICMP:
		pseudoHeader = nil
	}
	be.PutUint16(body[checksumAt:], checksum(slices.Concat(pseudoHeader, body)))
	if to.Is4() {
		be.PutUint16(header[2:], uint16(len(header)+len(body)))
		be.PutUint16(header[10:], checksum(header))
	} else {
		be.PutUint16(header[4:], uint16(len(body)))
	}
	return append(header, body...)
}

// checksum is that of RFC 1071.
func checksum(b []byte) uint16 {
	var sum uint32
	for i, octet := range b {
		sum += uint32(octet) << (8 * (1 - i%2))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

// parse reads the headers of a packet that has one of the probe's words. What it cannot read is of kind Other.
func (p Probe) parse(b []byte) (packet Packet) {
	be := binary.BigEndian
	var protocol byte
	var from, to netip.Addr
	switch {
	case len(b) >= header6 && b[0]>>4 == 6:
		from, to = netip.AddrFrom16([16]byte(b[8:])), netip.AddrFrom16([16]byte(b[24:]))
		protocol, packet.TTL, packet.Size, b = b[6], b[7], header6+int(be.Uint16(b[4:])), b[header6:]
	case len(b) >= header4 && b[0]>>4 == 4 && len(b) >= 4*int(b[0]&15):
		from, to = netip.AddrFrom4([4]byte(b[12:])), netip.AddrFrom4([4]byte(b[16:]))
		protocol, packet.TTL, packet.Size, b = b[9], b[8], int(be.Uint16(b[2:])), b[4*int(b[0]&15):]
	}
	if len(b) < headerICMP || protocol == protoTCP && len(b) < 20 {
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
		packet.From, packet.To, packet.Type, packet.Code = netip.AddrPortFrom(from, 0), netip.AddrPortFrom(to, 0), b[0], b[1]
		kinds, portUnreachable := map[byte]Kind{8: Request, 0: Reply, 3: Error, 11: Error}, [2]byte{3, 3}
		if protocol == protoICMPv6 {
			kinds, portUnreachable = map[byte]Kind{128: Request, 129: Reply, 1: Error, 2: TooBig, 3: Error}, [2]byte{1, 4}
		}
		if packet.Kind, packet.Refused = kinds[b[0]], [2]byte(b) == portUnreachable; protocol == protoICMP && [2]byte(b) == [2]byte{3, 4} {
			packet.Kind = TooBig
		}
	}
	if packet.Size >= largeFrom && (packet.Kind == Request || packet.Kind == Reply) {
		packet.Kind++
	}
	return packet
}

func (p Probe) parseTCP(packet *Packet, b []byte) {
	be, flags := binary.BigEndian, b[13]&(flagSYN|flagRST|flagACK)
	packet.Seq, packet.Ack, packet.Refused = be.Uint32(b[4:]), be.Uint32(b[8:]), flags&flagRST != 0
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
	if len(b) >= 24 && b[12]>>4 > 5 && b[20] == 2 { // the common stacks put this option first
		packet.MSS = int(be.Uint16(b[22:]))
	}
}
