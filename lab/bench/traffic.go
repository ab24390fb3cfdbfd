//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// traffic flows to or from far until ctx ends. It calls started once all flows exist.
type traffic func(ctx context.Context, b bed, started func()) error

// during calls measure, which takes about the given duration, while traffic flows.
func (b bed) during(ctx context.Context, t traffic, duration time.Duration, measure func(context.Context) error) error {
	ctx, cancel := context.WithTimeout(ctx, upTimeout+duration)
	defer cancel()
	g, sending := errgroup.WithContext(ctx)
	started := make(chan struct{})
	g.Go(func() error { return t(sending, b, func() { close(started) }) })
	g.Go(func() error {
		select {
		case <-started:
		case <-sending.Done():
			return fmt.Errorf("the flows did not start: %w", sending.Err())
		}
		defer cancel()
		return measure(sending)
	})
	return g.Wait()
}

// tcpFlow is a connection from a host to far.
type tcpFlow struct {
	client   string
	download bool          // far sends
	rate     int           // bit/s to which the kernel paces the flow; 0 means no limit
	received *atomic.Int64 // bytes
}

// tcpFlows upload from near, and share a rate.
func tcpFlows(flows, rate int) traffic {
	return tcpTraffic(slices.Repeat([]tcpFlow{{client: near, rate: rate / flows, received: new(atomic.Int64)}}, flows))
}

func tcpTraffic(flows []tcpFlow) traffic {
	return func(ctx context.Context, b bed, started func()) error {
		receiver := b.world.Host(far)
		l, err := receiver.Listen(ctx, "tcp", netip.AddrPortFrom(receiver.Addr(), 0).String())
		if err != nil {
			return err
		}
		defer func() { _ = l.Close() }()
		g, open := errgroup.WithContext(ctx)
		context.AfterFunc(open, func() { _ = l.Close() })
		var transfers []func() error
		resetAtEnd := func(c net.Conn) {
			// A reset discards what is not yet sent, which would else disturb the next measurement.
			context.AfterFunc(open, func() { _, _ = c.(*net.TCPConn).SetLinger(0), c.Close() })
		}
		g.Go(func() error {
			payload := make([]byte, transferSize)
			for _, f := range flows {
				source, err := b.dialWithCUBIC(open, f.client, l.Addr())
				if err != nil {
					return err
				}
				resetAtEnd(source)
				sink, err := l.Accept()
				if err != nil {
					return err
				}
				resetAtEnd(sink)
				if f.download {
					source, sink = sink, source
				}
				if err := pace(source.(*net.TCPConn), f.rate); err != nil {
					return err
				}
				transfers = append(transfers,
					func() error { return writeUntilClosed(source, payload) },
					func() error { return readUntilClosed(sink, f.received) })
			}
			for _, transfer := range transfers {
				g.Go(transfer) // ends when its connection is closed
			}
			started()
			return nil
		})
		if err := g.Wait(); ctx.Err() == nil {
			return err
		}
		return nil
	}
}

// dialWithCUBIC also works on a host whose routes belong to meshd, and therefore name no congestion control.
func (b bed) dialWithCUBIC(ctx context.Context, host string, to net.Addr) (c net.Conn, err error) {
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		var optionErr error
		err := raw.Control(func(fd uintptr) {
			optionErr = unix.SetsockoptString(int(fd), unix.IPPROTO_TCP, unix.TCP_CONGESTION, "cubic")
		})
		return errors.Join(err, optionErr)
	}}
	err = b.world.Host(host).Do(func() (err error) {
		c, err = dialer.DialContext(ctx, "tcp", to.String())
		return err
	})
	return c, err
}

// transferSize is the size of one read or write of a TCP flow.
const transferSize = 128 << 10

func writeUntilClosed(c net.Conn, payload []byte) (err error) {
	for err == nil {
		_, err = c.Write(payload)
	}
	return err
}

func readUntilClosed(c net.Conn, received *atomic.Int64) error {
	for buf := make([]byte, transferSize); ; {
		n, err := c.Read(buf)
		if err != nil {
			return err
		}
		received.Add(int64(n))
	}
}

// pace limits a connection to a rate in bit/s, unless that rate is 0.
func pace(c *net.TCPConn, rate int) error {
	raw, err := c.SyscallConn()
	if err != nil || rate == 0 {
		return err
	}
	var optionErr error
	err = raw.Control(func(fd uintptr) {
		optionErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MAX_PACING_RATE, rate/8)
	})
	return errors.Join(err, optionErr)
}

// imix are sizes of IP packets in the proportion 7:4:1 of the simple IMIX. The largest fits a relayed path.
var imix = [...]int{64, 64, 64, 64, 64, 64, 64, 576, 576, 576, 576, 1280}

const (
	udpHeaders = 28 // of IPv4 and UDP
	// maxLag is how late the sender of udpFlows may be before it gives up the missed packets. A burst would let
	// the tunnels batch.
	maxLag = 2 * time.Millisecond
)

// udpFlows send evenly spaced packets of imix in turns. The receiver does not read them, so only the tunnels wake up.
func udpFlows(flows, perSecond int) traffic {
	return func(ctx context.Context, b bed, started func()) error {
		receiver := b.world.Host(far)
		sink, err := receiver.ListenPacket(ctx, "udp", netip.AddrPortFrom(receiver.Addr(), 0).String())
		if err != nil {
			return err
		}
		defer func() { _ = sink.Close() }()
		to := &unix.SockaddrInet4{Addr: receiver.Addr().As4(), Port: sink.LocalAddr().(*net.UDPAddr).Port}
		return b.world.Host(near).Do(func() error {
			var sockets []int
			for range flows {
				fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
				if err != nil {
					return err
				}
				defer func() { _ = unix.Close(fd) }()
				if err := unix.Connect(fd, to); err != nil {
					return err
				}
				sockets = append(sockets, fd)
			}
			started()
			return sendEvenly(ctx, sockets, time.Second/time.Duration(perSecond))
		})
	}
}

// sendEvenly needs a thread of its own. Go's timers have a resolution of 1 ms, and its ordinary system calls would wake
// further threads.
func sendEvenly(ctx context.Context, sockets []int, interval time.Duration) error {
	if err := unix.Prctl(unix.PR_SET_TIMERSLACK, 1, 0, 0, 0); err != nil {
		return err
	}
	var payload [1500]byte
	for i, due := 0, time.Now(); ctx.Err() == nil; i, due = i+1, due.Add(interval) {
		if wait := time.Until(due); wait > 0 {
			pause := unix.NsecToTimespec(int64(wait))
			_, _, _ = unix.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&pause)), 0, 0) // after a signal one packet is early
		} else if wait < -maxLag {
			due = time.Now()
		}
		size := imix[rand.N(len(imix))] - udpHeaders
		if _, _, errno := unix.RawSyscall(unix.SYS_WRITE, uintptr(sockets[i%len(sockets)]), uintptr(unsafe.Pointer(&payload)), uintptr(size)); errno != 0 {
			return errno
		}
	}
	return nil
}
