package link

import (
	"net/netip"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

// multiSocket wraps the UDP socket, and adds the paths through relays, over TLS and from second ports. Its methods
// implement the interface socket. The type of the endpoint selects how a datagram is sent:
//
//	*relayed      through a relay
//	*tlsEndpoint  over TLS or, despite the name, from a second port; the endpoint's address tells which
//	any other     on the wrapped UDP socket
//
// Datagrams that arrive over TLS or at a second port form one more lane.
type multiSocket struct {
	socket
	owner *Port
	inbox *inbox // that additional lane; nil if the Port has neither TLS nor second ports
}

func (o *multiSocket) endpoint(to netip.AddrPort) conn.Endpoint {
	switch way := via.Named(to); {
	case way.IsRelayed():
		return o.owner.relayEndpoints.find(to)
	case way.IsTLS(), way.IsSecondPort():
		return &tlsEndpoint{to}
	}
	return o.socket.endpoint(to)
}

func (o *multiSocket) replyEndpoint(from conn.Endpoint) conn.Endpoint {
	switch from.(type) {
	case *relayed, *tlsEndpoint:
		return from
	}
	return o.socket.replyEndpoint(from)
}

func (o *multiSocket) send(bufs [][]byte, to conn.Endpoint) error { return sendControl(o, bufs, to) }

// write sends through a relay, from a second port, over TLS or on the UDP socket. If a TLS path has no connection, the
// datagrams are dropped and count as taken.
func (o *multiSocket) write(bufs [][]byte, to conn.Endpoint, options udp.Options) (udp.Result, error) {
	switch e := to.(type) {
	case *relayed:
		return o.owner.sendRelayed(bufs, e, options)
	case *tlsEndpoint:
		if path := via.Named(e.addr); path.IsSecondPort() {
			return udp.Result{Taken: len(bufs), Lost: o.owner.secondPorts.send(path, bufs)}, nil
		}
		// Probes and handshakes are control traffic, even if this gateway only relays them and the caller has set no class.
		if len(bufs) > 0 && !isData(bufs[0]) {
			options.Class = udp.Control
		}
		if o.owner.tunnels != nil {
			if taken, ok := o.owner.tunnels.Send(via.Named(e.addr), bufs, options.Class); ok {
				return udp.Result{Taken: taken}, nil
			}
		}
		o.owner.counters.noPath.Add(uint64(len(bufs)))
		return udp.All(len(bufs), nil)
	}
	return o.socket.write(bufs, to, options)
}

// wait waits for the socket or the TLS connection that carries the path. For a relayed path, that is the leg to the relay.
func (o *multiSocket) wait(to conn.Endpoint, flow uint64) {
	if e, ok := to.(*relayed); ok {
		relay, _ := o.owner.directLeg(e.relay) // without a leg, the endpoint is nil
		to = relay.endpoint
		flow = flowOf(e.peer)
	}
	if e, ok := to.(*tlsEndpoint); ok && o.owner.tunnels != nil {
		o.owner.tunnels.Wait(via.Named(e.addr))
		return
	}
	o.socket.wait(to, flow)
}

func (o *multiSocket) sendWhole(b []byte, to conn.Endpoint) error {
	switch to.(type) {
	case *relayed, *tlsEndpoint: // fragmentation is up to the relay or to TCP
		return o.send([][]byte{b}, to)
	}
	return o.socket.sendWhole(b, to)
}

func (o *multiSocket) lanes() int {
	if o.inbox == nil {
		return o.socket.lanes()
	}
	return o.inbox.lane + 1
}

func (o *multiSocket) receiver(lane int) (conn.ReceiveFunc, uint64, error) {
	if o.inbox != nil && lane == o.inbox.lane {
		return o.inbox.receiver()
	}
	return o.socket.receiver(lane)
}

func (o *multiSocket) renew() error {
	if o.inbox != nil {
		o.inbox.renew()
	}
	return o.socket.renew()
}

func (o *multiSocket) close() error {
	if o.inbox != nil {
		o.inbox.close()
		o.owner.tunnels.Close()
		o.owner.secondPorts.close()
	}
	return o.socket.close()
}
