package tcpreset

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

const (
	// batchSize keeps a socket filter below the 20 kB of net.core.optmem_max, and the answers within a socket buffer.
	batchSize = 100
	// answerTimeout is how long a batch waits for its challenge ACKs. The server behind an exit node may be far away.
	answerTimeout = 500 * time.Millisecond
	// snapLength covers the longest IPv4 header, and a TCP header without options.
	snapLength = header.IPv4MaximumHeaderSize + header.TCPMinimumSize
)

// Probe makes the local end of each connection send an ACK. A connection that both ends still have is not disturbed.
func Probe(list []Connection) error {
	var s sender
	defer s.close()
	for _, c := range list {
		if err := s.send(c, c.challenge()); err != nil {
			return err
		}
	}
	return nil
}

// Reset ends the connections at their local ends. It returns the connections that it has not reset: those whose local end
// has not answered, and those that remain after an error or the end of ctx.
func Reset(ctx context.Context, list []Connection) (unanswered []Connection, _ error) {
	// Sockets of this host are destroyed directly, because they send no challenge ACK if the remote end has no route.
	list = slices.DeleteFunc(slices.Clone(list), func(c Connection) bool { return hostnet.DestroySocket(c.Inner.Local, c.Inner.Remote) })
	var s sender
	defer s.close()
	for len(list) > 0 && ctx.Err() == nil {
		batch := list[:min(len(list), batchSize)]
		silent, err := resetBatch(&s, batch)
		if err != nil {
			return append(unanswered, list...), err
		}
		unanswered = append(unanswered, silent...)
		list = list[len(batch):]
	}
	return append(unanswered, list...), nil
}

// resetBatch provokes a challenge ACK from each connection, and answers each ACK that it captures with a reset that has
// the acknowledged sequence number. It returns the connections that have sent no ACK within answerTimeout.
func resetBatch(s *sender, batch []Connection) (unanswered []Connection, _ error) {
	capture, err := openCapture(batch)
	if err != nil {
		return nil, err
	}
	defer unix.Close(capture)
	for _, c := range batch {
		if err := s.send(c, c.challenge()); err != nil {
			return nil, err
		}
	}
	unanswered = slices.Clone(batch)
	b := make([]byte, snapLength)
	for deadline := time.Now().Add(answerTimeout); len(unanswered) > 0 && time.Now().Before(deadline); {
		n, _, err := unix.Recvfrom(capture, b, 0)
		if err != nil { // a timeout or a signal
			continue
		}
		ends, acknowledged, ok := parseACK(b[:n])
		// The socket captures on all interfaces, so it may see the ACK before or after NAT.
		i := slices.IndexFunc(unanswered, func(c Connection) bool { return ends == c.Inner || ends == c.Outer })
		if !ok || i < 0 {
			continue
		}
		if err := s.send(unanswered[i], unanswered[i].segment(header.TCPFlagRst, acknowledged)); err != nil {
			return nil, err
		}
		unanswered = slices.Delete(unanswered, i, i+1)
	}
	return unanswered, nil
}

// openCapture returns a packet socket that captures the segments from the local ends of batch on all interfaces.
// The socket sees a packet before netfilter and routing do (__netif_receive_skb_core in net/core/dev.c), so the remote
// end needs no route.
func openCapture(batch []Connection) (fd int, _ error) {
	program, err := bpf.Assemble(portFilter(batch))
	if err != nil {
		return 0, err
	}
	var filter []unix.SockFilter
	for _, i := range program {
		filter = append(filter, unix.SockFilter{Code: i.Op, Jt: i.Jt, Jf: i.Jf, K: i.K})
	}
	fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return 0, fmt.Errorf("open a packet socket, which needs CAP_NET_RAW and AF_PACKET in the unit's RestrictAddressFamilies: %w", err)
	}
	allProtocols := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL)) // in network byte order
	err = errors.Join(
		unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}),
		unix.SetsockoptTimeval(fd, unix.SOL_SOCKET, unix.SO_RCVTIMEO, new(unix.NsecToTimeval(int64(answerTimeout/10)))),
		unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: allProtocols}))
	if err != nil {
		return 0, errors.Join(fmt.Errorf("capture packets: %w", err), unix.Close(fd))
	}
	return fd, nil
}

// portFilter returns a BPF program that accepts the IP packets whose payload begins with the local and the remote port
// of a connection, before or after NAT. The program first sets register X to the length of the IP header.
func portFilter(batch []Connection) []bpf.Instruction {
	program := []bpf.Instruction{
		bpf.LoadExtension{Num: bpf.ExtProto}, // A = the EtherType
		bpf.LoadConstant{Dst: bpf.RegX, Val: header.IPv6MinimumSize},
		bpf.JumpIf{Val: unix.ETH_P_IPV6, SkipTrue: 3}, // IPv6: go on at LoadIndirect
		bpf.JumpIf{Val: unix.ETH_P_IP, SkipTrue: 1},   // IPv4: go on at LoadMemShift
		bpf.RetConstant{},         // drop a packet that is not IP
		bpf.LoadMemShift{},        // X = the length of the IPv4 header
		bpf.LoadIndirect{Size: 4}, // A = the source and the destination port
	}
	for _, c := range batch {
		for _, ends := range slices.Compact([]Ends{c.Inner, c.Outer}) {
			ports := uint32(ends.Local.Port())<<16 | uint32(ends.Remote.Port())
			program = append(program, bpf.JumpIf{Val: ports, SkipFalse: 1}, bpf.RetConstant{Val: snapLength})
		}
	}
	return append(program, bpf.RetConstant{}) // drop all other packets
}

// sender has a raw socket for each address family that it has used. The zero value is ready.
type sender struct {
	sockets map[int]int // the file descriptors by address family
}

// send sends a packet to the local end of c. It returns an error only if it cannot open the socket, which concerns all
// connections. A packet that cannot be sent, for example without a route, counts as lost.
func (s *sender) send(c Connection, packet []byte) error {
	host := c.Inner.Local.Addr()
	family := unix.AF_INET6
	var to unix.Sockaddr = &unix.SockaddrInet6{Addr: host.As16()}
	if host.Is4() {
		family = unix.AF_INET
		to = &unix.SockaddrInet4{Addr: host.As4()}
	}
	fd, open := s.sockets[family]
	if !open {
		var err error
		fd, err = unix.Socket(family, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, unix.IPPROTO_RAW)
		if err != nil {
			return fmt.Errorf("open a raw socket, which needs CAP_NET_RAW: %w", err)
		}
		if s.sockets == nil {
			s.sockets = make(map[int]int)
		}
		s.sockets[family] = fd
	}
	_ = unix.Sendto(fd, packet, 0, to)
	return nil
}

func (s *sender) close() {
	for _, fd := range s.sockets {
		_ = unix.Close(fd)
	}
}
