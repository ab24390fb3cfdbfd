package wireguard

import (
	"sync/atomic"

	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// port is the part of udp.Bind that countingBind needs.
type port interface {
	conn.Bind
	Write(bufs [][]byte, to conn.Endpoint, o udp.Options) (udp.Result, error)
}

// countingBind is the UDP socket of the device. It counts the messages for which the send buffer has no room and, like
// udp.Bind, drops them without an error. It also records and restores the local source addresses (see sources).
type countingBind struct {
	port
	full    *atomic.Uint64 // the number of dropped messages
	sources *sources
}

// Send implements conn.Bind.
func (b countingBind) Send(bufs [][]byte, to conn.Endpoint) error {
	b.sources.record(bufs, to)
	r, err := b.Write(bufs, to, udp.Options{Class: udp.ClassOf(bufs)})
	b.full.Add(uint64(len(bufs) - r.Taken))
	return err
}

// ParseEndpoint implements conn.Bind. If Endpoint.resume has prepared an endpoint with a source address for this text,
// the next call returns that endpoint.
func (b countingBind) ParseEndpoint(text string) (conn.Endpoint, error) {
	if to, ok := b.sources.takeResumed(text); ok {
		return to, nil
	}
	return b.port.ParseEndpoint(text)
}
