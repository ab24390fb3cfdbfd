//go:build linux

package netlab

import (
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"time"
)

// Flow are datagrams from one host to another.
type Flow struct {
	From, To string
	Count    int
	Size     int           // of each as an IPv4 packet; 36 at least
	Gap      time.Duration // between two
	Linger   time.Duration // after the last one
}

// Arrival is a datagram that arrived, with its one-way delay. All hosts have one clock.
type Arrival struct{ Took time.Duration }

// Send sends a flow.
func (w *World) Send(ctx context.Context, f Flow) (arrivals []Arrival, err error) {
	in, err := w.Host(f.To).ListenPacket(ctx, "udp", netip.AddrPortFrom(w.Host(f.To).Addr(), 0).String())
	if err != nil {
		return nil, err
	}
	began, done := time.Now(), make(chan []Arrival)
	go func() { // ends with the socket
		var all []Arrival
		var b [8]byte
		for _, _, err := in.ReadFrom(b[:]); err == nil; _, _, err = in.ReadFrom(b[:]) {
			now := time.Since(began)
			all = append(all, Arrival{now - time.Duration(binary.BigEndian.Uint64(b[:]))})
		}
		done <- all
	}()
	defer func() {
		err = errors.Join(err, in.Close())
		arrivals = <-done
	}()
	out, err := w.Host(f.From).Dial(ctx, "udp", in.LocalAddr().String())
	if err != nil {
		return nil, err
	}
	defer out.Close()
	err = in.(*net.UDPConn).SetReadBuffer(socketBytes)
	b, first := make([]byte, max(8, f.Size-20-8)), time.Now()
	for i := 0; i < f.Count && err == nil && ctx.Err() == nil; i++ {
		time.Sleep(time.Duration(i)*f.Gap - time.Since(first))
		binary.BigEndian.PutUint64(b, uint64(time.Since(began)))
		_, err = out.Write(b)
	}
	time.Sleep(f.Linger)
	return nil, errors.Join(err, ctx.Err())
}
