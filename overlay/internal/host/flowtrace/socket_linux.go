package flowtrace

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// capture is a packet socket on all interfaces. It sees a packet arrive before tc and netfilter do, and leave after
// the qdisc (__netif_receive_skb_core and xmit_one in net/core/dev.c).
//
// A socket does not see the packets that it sends itself, so capture receives on the socket in and sends on the socket out.
type capture struct{ in, out int }

const (
	// snapLength covers the headers that parse reads.
	snapLength = 96
	// maxFrames is the number of frames that one call of frames reads at most.
	maxFrames = 256
)

// openCapture captures the packets of the probe, and with arp also all ARP packets.
func openCapture(cfg Config, arp bool) (*capture, error) {
	return openFiltered(filter(cfg, arp))
}

// captureNeighbours captures ARP packets and neighbour advertisements.
func captureNeighbours() (*capture, error) {
	const nextHeader = 6 // RFC 8200
	return openFiltered([]bpf.Instruction{
		bpf.LoadExtension{Num: bpf.ExtProto},
		bpf.JumpIf{Val: unix.ETH_P_ARP, SkipTrue: 5},   // accept ARP
		bpf.JumpIf{Val: unix.ETH_P_IPV6, SkipFalse: 5}, // reject unless IPv6
		bpf.LoadAbsolute{Off: nextHeader, Size: 1},
		bpf.JumpIf{Val: unix.IPPROTO_ICMPV6, SkipFalse: 3}, // reject unless ICMPv6
		bpf.LoadAbsolute{Off: header6, Size: 1},            // the ICMPv6 type
		bpf.JumpIf{Val: neighbourAdvertisement, SkipFalse: 1},
		bpf.RetConstant{Val: snapLength}, // accept
		bpf.RetConstant{},                // reject
	})
}

// captureUntaggedARP captures the ARP packets that have no VLAN tag. On a trunk, a packet socket would otherwise also
// see the frames of all other VLANs.
func captureUntaggedARP() (*capture, error) {
	return openFiltered([]bpf.Instruction{
		bpf.LoadExtension{Num: bpf.ExtProto},
		bpf.JumpIf{Val: unix.ETH_P_ARP, SkipFalse: 3},
		bpf.LoadExtension{Num: bpf.ExtVLANTagPresent},
		bpf.JumpIf{Val: 0, SkipFalse: 1},
		bpf.RetConstant{Val: snapLength}, // accept
		bpf.RetConstant{},                // reject
	})
}

// openFiltered opens a capture that receives the packets which a classic BPF program accepts.
func openFiltered(filter []bpf.Instruction) (*capture, error) {
	program, err := bpf.Assemble(filter)
	if err != nil {
		return nil, err
	}
	var instructions []unix.SockFilter
	for _, i := range program {
		instructions = append(instructions, unix.SockFilter{Code: i.Op, Jt: i.Jt, Jf: i.Jf, K: i.K})
	}
	// A packet socket with protocol 0 receives nothing. The socket in is bound to all protocols only after it has its
	// filter, and the socket out is never bound. The descriptor -1 stands for a socket that is not open.
	c := &capture{-1, -1}
	for _, fd := range []*int{&c.in, &c.out} {
		if *fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0); err != nil {
			c.close()
			return nil, fmt.Errorf("open a packet socket, which needs CAP_NET_RAW and AF_PACKET in the unit's RestrictAddressFamilies: %w", err)
		}
	}
	socketFilter := &unix.SockFprog{Len: uint16(len(instructions)), Filter: &instructions[0]}
	err = errors.Join(
		unix.SetsockoptSockFprog(c.in, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, socketFilter),
		unix.Bind(c.in, &unix.SockaddrLinklayer{Protocol: htons(unix.ETH_P_ALL)}))
	if err != nil {
		c.close()
		return nil, fmt.Errorf("capture packets: %w", err)
	}
	return c, nil
}

// filter returns a BPF program that accepts the packets of the probe, and with arp also all ARP packets. A packet of the
// probe has one of the words of Probe.words: a 32-bit value at an offset from the transport header. A load beyond the end
// of a packet rejects that packet, so the program must test the words in ascending order of their offsets.
func filter(cfg Config, arp bool) []bpf.Instruction {
	accept, reject := bpf.RetConstant{Val: snapLength}, bpf.RetConstant{}
	// skipHeader loads the length of the IP header into register X, to which LoadIndirect adds the offset of a word.
	family, skipHeader := uint32(unix.ETH_P_IP), bpf.Instruction(bpf.LoadMemShift{})
	if cfg.IPv6 {
		family, skipHeader = unix.ETH_P_IPV6, bpf.LoadConstant{Dst: bpf.RegX, Val: header6}
	}
	program := []bpf.Instruction{bpf.LoadExtension{Num: bpf.ExtProto}}
	if arp {
		program = append(program, bpf.JumpIf{Val: unix.ETH_P_ARP, SkipFalse: 1}, accept)
	}
	program = append(program, bpf.JumpIf{Val: family, SkipTrue: 1}, reject, skipHeader)
	for _, w := range cfg.words(cfg.IPv6) {
		program = append(program, bpf.LoadIndirect{Off: w.Offset, Size: 4}, bpf.JumpIf{Val: w.Value, SkipFalse: 1}, accept)
	}
	return append(program, reject)
}

func htons(n uint16) uint16 { return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, n)) }

// frames yields the waiting frames, except those that a switch has flooded although they are for another host.
func (c *capture) frames(yield func(frame) bool) {
	b := make([]byte, snapLength)
	for range maxFrames {
		n, from, err := unix.Recvfrom(c.in, b, 0)
		at, ok := from.(*unix.SockaddrLinklayer)
		if err != nil || !ok {
			return
		}
		f := frame{
			link:     at.Ifindex,
			outgoing: at.Pkttype == unix.PACKET_OUTGOING,
			arp:      at.Protocol == htons(unix.ETH_P_ARP),
			from:     hostnet.MAC(at.Addr[:]),
			data:     b[:n],
		}
		if at.Pkttype != unix.PACKET_OTHERHOST && !yield(f) {
			return
		}
	}
}

// send sends an IP or ARP packet to a neighbour.
func (c *capture) send(link int, to hostnet.MAC, packet []byte) {
	// The first four bits are the IP version. In an ARP packet they are zero.
	protocol := map[byte]uint16{0: unix.ETH_P_ARP, 4: unix.ETH_P_IP, 6: unix.ETH_P_IPV6}[packet[0]>>4]
	at := &unix.SockaddrLinklayer{Ifindex: link, Protocol: htons(protocol), Halen: uint8(len(to))}
	copy(at.Addr[:], to[:])
	_ = unix.Sendto(c.out, packet, 0, at) // the caller sees whether the packet leaves
}

func (c *capture) close() { _, _ = unix.Close(c.in), unix.Close(c.out) }

// NewSender returns a Sender of packets for the address to. The packets arrive on the interface link as if the neighbour
// with the MAC address from had sent them. If link is "", this host sends the packets itself.
func NewSender(link string, from hostnet.MAC, to netip.Addr) (Sender, error) {
	if link != "" {
		return hostnet.Inject(link, from)
	}
	family, s := unix.AF_INET6, rawSender{to: &unix.SockaddrInet6{Addr: to.As16()}}
	if to.Is4() {
		family, s.to = unix.AF_INET, &unix.SockaddrInet4{Addr: to.As4()}
	}
	var err error
	if s.fd, err = unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_RAW); err != nil {
		return nil, fmt.Errorf("open a raw socket, which needs CAP_NET_RAW: %w", err)
	}
	return s, nil
}

// rawSender sends complete IP packets through a raw socket, as packets of this host.
type rawSender struct {
	fd int
	to unix.Sockaddr
}

func (s rawSender) Send(packet []byte) error { return unix.Sendto(s.fd, packet, 0, s.to) }
func (s rawSender) Close() error             { return unix.Close(s.fd) }
