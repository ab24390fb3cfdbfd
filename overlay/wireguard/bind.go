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

// countingBind counts the messages for which the send buffer has no room. Like udp.Bind, it drops them without an
// error.
type countingBind struct {
	port
	full    *atomic.Uint64
	sources *sources
}

func (b countingBind) Send(bufs [][]byte, to conn.Endpoint) error {
	b.sources.note(bufs, to)
	r, err := b.Write(bufs, to, udp.Options{Class: udp.ClassOf(bufs)})
	b.full.Add(uint64(len(bufs) - r.Taken))
	return err
}

// ParseEndpoint gives the endpoint the source address that resume has set, once.
func (b countingBind) ParseEndpoint(text string) (conn.Endpoint, error) {
	if to, ok := b.sources.takeResumed(text); ok {
		return to, nil
	}
	return b.port.ParseEndpoint(text)
}
