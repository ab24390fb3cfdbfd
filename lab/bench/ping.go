//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/net/icmp"
	"golang.org/x/net/ipv4"
	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

const (
	lostPing     = time.Second // what a ping counts as whose reply is later, or lost
	idlePings    = 100
	idleInterval = 5 * time.Millisecond
)

// echo is one ping.
type echo struct {
	sent time.Time
	rtt  time.Duration
}

// idle returns round-trip times without load.
func (b bed) idle(ctx context.Context) ([]time.Duration, error) {
	echoes, err := b.ping(ctx, idlePings, idleInterval)
	var rtts []time.Duration
	for _, e := range echoes {
		rtts = append(rtts, e.rtt)
	}
	return rtts, err
}

// ping sends ICMP echo requests from near to far. Like ping(8) it takes the time of a reply from the
// kernel; unlike it, it does not spin between requests that are less than 10 ms apart.
func (b bed) ping(ctx context.Context, count int, interval time.Duration) ([]echo, error) {
	if count > 1<<16 {
		return nil, fmt.Errorf("%d pings exceed ICMP's sequence numbers: choose a shorter -duration", count)
	}
	c, err := b.dialICMP()
	if err != nil {
		return nil, err
	}
	defer func() { _ = c.Close() }()
	sent, arrived := make([]time.Time, count), make([]time.Time, count)
	var receiver sync.WaitGroup
	var readErr error
	receiver.Go(func() { readErr = readReplies(c, arrived) }) // ends with the last reply, or the deadline
	err = sendRequests(ctx, c, sent, interval)
	err = errors.Join(err, c.SetReadDeadline(time.Now().Add(lostPing)))
	receiver.Wait()
	echoes := make([]echo, count)
	for i := range echoes {
		echoes[i] = echo{sent[i], lostPing}
		if !arrived[i].IsZero() {
			echoes[i].rtt = min(arrived[i].Sub(sent[i]), lostPing)
		}
	}
	return echoes, errors.Join(err, readErr)
}

func (b bed) dialICMP() (c *net.IPConn, err error) {
	err = b.world.Host(near).Do(func() (err error) {
		c, err = net.DialIP("ip4:icmp", nil, &net.IPAddr{IP: b.world.Host(far).Addr().AsSlice()})
		return err
	})
	if err != nil {
		return nil, err
	}
	raw, err := c.SyscallConn()
	if err == nil {
		var optionErr error
		err = raw.Control(func(fd uintptr) { optionErr = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_TIMESTAMPNS, 1) })
		err = errors.Join(err, optionErr, c.SetReadBuffer(1<<20))
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// sendRequests sends one for each element of sent, and notes its time there.
func sendRequests(ctx context.Context, c *net.IPConn, sent []time.Time, interval time.Duration) error {
	began := time.Now()
	for i := range sent {
		request, err := (&icmp.Message{Type: ipv4.ICMPTypeEcho, Body: &icmp.Echo{Seq: i, Data: make([]byte, 56)}}).Marshal(nil)
		if err := errors.Join(err, sleep.For(ctx, time.Until(began.Add(time.Duration(i)*interval)))); err != nil {
			return err
		}
		sent[i] = time.Now()
		if _, err := c.Write(request); err != nil {
			return err
		}
	}
	return nil
}

// readReplies notes when each reply arrived.
func readReplies(c *net.IPConn, arrived []time.Time) error {
	packet, control := make([]byte, 1500), make([]byte, unix.CmsgSpace(int(unsafe.Sizeof(unix.Timespec{}))))
	for missing := len(arrived); missing > 0; {
		n, controlLen, _, _, err := c.ReadMsgIP(packet, control)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		} else if err != nil {
			return err
		}
		m, err := icmp.ParseMessage(unix.IPPROTO_ICMP, packet[ipv4.HeaderLen:n])
		if err != nil || m.Type != ipv4.ICMPTypeEchoReply {
			continue
		}
		if controlLen < len(control) {
			return errors.New("a reply has no timestamp")
		}
		if seq := m.Body.(*icmp.Echo).Seq; seq < len(arrived) && arrived[seq].IsZero() {
			arrived[seq] = time.Unix((*unix.Timespec)(unsafe.Pointer(&control[unix.CmsgLen(0)])).Unix())
			missing--
		}
	}
	return nil
}
