package sidecar

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Port is the UDP port of the echo server.
const Port = 17947

// Timeout is how long a probe waits for its reply. The command meshd record waits equally long.
const Timeout = 3 * time.Second

// TimeoutVariable names the environment variable that extends Timeout if the emulated network has long delays.
const TimeoutVariable = "PLANET_PROBE_TIMEOUT"

// A probe is
//
//	"PMRT" (4) ‖ request or reply (1) ‖ sequence number (8) ‖ nanoseconds that the echo server held it (8)
//
// As in STAMP (RFC 8762), the sender subtracts that time, and both ends take the time of arrival from the kernel. So
// the RTT does not include the time that either process waited for a CPU, and needs no synchronised clocks.
const (
	request = "PMRT?"
	reply   = "PMRT!"
	seqAt   = len(request) // the offset of the sequence number
	heldAt  = seqAt + 8    // the offset of the time that the echo server held the probe
)

// ProbeSize is the length of a probe.
const ProbeSize = heldAt + 8

// socket is a UDP socket with receive timestamps.
type socket struct {
	*net.UDPConn
	raw     syscall.RawConn
	packet  [ProbeSize + 1]byte // the extra byte reveals a datagram that is too long
	control [64]byte            // for the control message with the timestamp
}

func listen(at netip.AddrPort) (*socket, error) {
	conn, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(at))
	if err != nil {
		return nil, err
	}
	raw, err := conn.SyscallConn()
	if err == nil {
		var optionErr error
		err = raw.Control(func(fd uintptr) { optionErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_TIMESTAMP, 1) })
		err = errors.Join(err, optionErr)
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("set SO_TIMESTAMP: %w", err), conn.Close())
	}
	return &socket{UDPConn: conn, raw: raw}, nil
}

// receive returns the next probe of a kind, request or reply, with its sender and the time when the kernel received it.
// It discards all other datagrams. The packet is valid until the next call.
// If wait is false and the socket has no such probe, receive returns EAGAIN.
func (s *socket) receive(kind string, wait bool) (packet []byte, from netip.AddrPort, at time.Time, err error) {
	for {
		var n, controlSize int
		var sender unix.Sockaddr
		pollErr := s.raw.Read(func(fd uintptr) bool {
			n, controlSize, _, sender, err = unix.Recvmsg(int(fd), s.packet[:], s.control[:], 0)
			return !wait || !errors.Is(err, unix.EAGAIN) // false makes Read wait for a datagram, and call again
		})
		err = cmp.Or(pollErr, os.NewSyscallError("recvmsg", err))
		if err != nil {
			return nil, from, at, err
		}
		if n != ProbeSize || string(s.packet[:seqAt]) != kind {
			continue
		}
		switch a := sender.(type) {
		case *unix.SockaddrInet4:
			from = netip.AddrPortFrom(netip.AddrFrom4(a.Addr), uint16(a.Port))
		case *unix.SockaddrInet6:
			from = netip.AddrPortFrom(netip.AddrFrom16(a.Addr), uint16(a.Port))
		}
		return s.packet[:n], from, arrivalTime(s.control[:controlSize]), nil
	}
}

// arrivalTime returns the kernel's timestamp in the control messages of a datagram, or the current time if they have none.
func arrivalTime(control []byte) time.Time {
	at := time.Now()
	messages, _ := unix.ParseSocketControlMessage(control) // an error leaves no messages
	for _, m := range messages {
		var stamp unix.Timeval
		if _, err := binary.Decode(m.Data, binary.NativeEndian, &stamp); err == nil && m.Header.Type == unix.SCM_TIMESTAMP {
			at = time.Unix(stamp.Unix())
		}
	}
	return at
}

// echo answers probes until ctx ends, and closes the socket.
func (s *socket) echo(ctx context.Context) error {
	defer s.Close()
	defer context.AfterFunc(ctx, func() { _ = s.Close() })()
	for {
		const wait = true
		packet, from, at, err := s.receive(request, wait)
		if err != nil {
			return err
		}
		copy(packet, reply) // the reply keeps the sequence number of the request
		binary.BigEndian.PutUint64(packet[heldAt:], uint64(max(0, time.Since(at))))
		_, _ = s.WriteToUDPAddrPort(packet, from) // after an error, the sender counts the probe as lost
	}
}

// round is one probe to each address, spread evenly over the interval.
type round struct {
	to       []netip.Addr
	interval time.Duration
}

// rounds returns a function for probe that returns count equal rounds, and then io.EOF.
func rounds(count int, to []netip.Addr, interval time.Duration) func() (round, error) {
	return func() (round, error) {
		count--
		if count < 0 {
			return round{}, io.EOF
		}
		return round{to, interval}, nil
	}
}

// prober matches replies to the probes that it has sent.
type prober struct {
	socket  *socket
	timeout time.Duration
	pending map[uint64]Sample // the probes that wait for a reply, by sequence number
	report  func(Sample) error
}

// probe sends the rounds that next returns, until next returns io.EOF, and then waits for the outstanding replies.
// It calls report once for each probe, at its reply or its timeout. Any other error of next or report ends probe at once.
func probe(ctx context.Context, port uint16, next func() (round, error), report func(Sample) error) error {
	s, err := listen(netip.AddrPort{})
	if err != nil {
		return err
	}
	defer s.Close()
	longer, _ := time.ParseDuration(os.Getenv(TimeoutVariable)) // 0 if it is not set
	p := prober{socket: s, timeout: max(Timeout, longer), pending: map[uint64]Sample{}, report: report}
	packet := make([]byte, ProbeSize)
	var seq uint64
	due := time.Now() // when the next probe is to leave
	copy(packet, request)
	r, err := next()
	for ; err == nil; r, err = next() {
		slots := max(1, len(r.to)) // a round without addresses has one slot, in which it only waits
		for i := range slots {
			if i < len(r.to) {
				seq++
				binary.BigEndian.PutUint64(packet[seqAt:], seq)
				sent := time.Now()
				_, _ = s.WriteToUDPAddrPort(packet, netip.AddrPortFrom(r.to[i], port)) // after an error, the probe counts as lost
				p.pending[seq] = Sample{To: r.to[i], Sent: sent}
			}
			due = due.Add(r.interval / time.Duration(slots))
			// After a stall, the schedule starts again, so that the overdue probes do not leave in a burst.
			if time.Since(due) > r.interval {
				due = time.Now()
			}
			if err := p.collect(ctx, due); err != nil {
				return err
			}
		}
	}
	if !errors.Is(err, io.EOF) {
		return err
	}
	for len(p.pending) > 0 {
		if err := p.collect(ctx, time.Now().Add(50*time.Millisecond)); err != nil {
			return err
		}
	}
	return nil
}

// collect sleeps until the deadline, and reports the replies that have arrived, and then the probes that have timed out.
// A reply has the kernel's timestamp, so it can wait in the socket, which saves a wake-up for each probe.
func (p *prober) collect(ctx context.Context, deadline time.Time) error {
	select {
	case <-ctx.Done():
		return context.Cause(ctx)
	case <-after(max(time.Until(deadline), time.Millisecond)): // the minimum keeps overdue probes from leaving in a burst
	}
	for {
		const wait = false
		packet, from, at, err := p.socket.receive(reply, wait)
		if errors.Is(err, unix.EAGAIN) {
			break
		}
		if err != nil {
			return err
		}
		seq := binary.BigEndian.Uint64(packet[seqAt:])
		held := time.Duration(binary.BigEndian.Uint64(packet[heldAt:]))
		if s, ok := p.pending[seq]; ok && s.To == from.Addr().Unmap() {
			delete(p.pending, seq)
			s.RTT = max(time.Microsecond, at.Sub(s.Sent)-max(0, held)) // an RTT of 0 would mean a loss
			if err := p.report(s); err != nil {
				return err
			}
		}
	}
	for _, seq := range slices.Sorted(maps.Keys(p.pending)) {
		if s := p.pending[seq]; deadline.Sub(s.Sent) > p.timeout {
			delete(p.pending, seq)
			if err := p.report(s); err != nil {
				return err
			}
		}
	}
	return nil
}
