package link

import (
	"net/netip"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/via"
)

// outlet is a socket that also sends through relays and over TLS, and hands out what comes
// in over TLS as one more lane.
type outlet struct {
	socket
	of    *Port
	inbox *inbox // nil: nothing goes over TLS
}

func (o *outlet) endpoint(to netip.AddrPort) conn.Endpoint {
	switch way := via.Named(to); {
	case way.IsRelayed():
		return o.of.detours.find(to)
	case way.IsLine():
		return &lined{to}
	}
	return o.socket.endpoint(to)
}

func (o *outlet) back(from conn.Endpoint) conn.Endpoint {
	switch from.(type) {
	case *relayed, *lined:
		return from
	}
	return o.socket.back(from)
}

func (o *outlet) send(bufs [][]byte, to conn.Endpoint) error {
	switch e := to.(type) {
	case *relayed:
		return o.of.sendRelayed(bufs, e)
	case *lined:
		if o.of.lines == nil || !o.of.lines.Send(via.Named(e.addr), bufs) {
			o.of.counters.noPath.Add(uint64(len(bufs)))
		}
		return nil
	}
	return o.socket.send(bufs, to)
}

func (o *outlet) sendWhole(b []byte, to conn.Endpoint) error {
	switch to.(type) {
	case *relayed, *lined: // who carries it decides whether it is cut
		return o.send([][]byte{b}, to)
	}
	return o.socket.sendWhole(b, to)
}

func (o *outlet) lanes() int {
	if o.inbox == nil {
		return o.socket.lanes()
	}
	return o.inbox.lane + 1
}

func (o *outlet) receiver(lane int) (conn.ReceiveFunc, uint64, error) {
	if o.inbox != nil && lane == o.inbox.lane {
		return o.inbox.receiver()
	}
	return o.socket.receiver(lane)
}

func (o *outlet) renew() error {
	if o.inbox != nil {
		o.inbox.renew()
	}
	return o.socket.renew()
}

func (o *outlet) close() error {
	if o.inbox != nil {
		o.inbox.close()
		o.of.lines.Close()
	}
	return o.socket.close()
}
