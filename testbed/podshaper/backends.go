//go:build linux

package podshaper

import (
	"net/netip"
	"time"
)

// The cache of backends is cleared after backendLifetime, or when it has maxBackends entries.
const (
	backendLifetime = 10 * time.Second
	maxBackends     = 4096
)

// backends finds the pod that has sent a reply from the address of a Service. kube-proxy has rewritten the source of
// such a packet, and the node's conntrack table has the real source.
type backends struct {
	conntrack *conntrack
	cache     map[flow]netip.Addr
	// last has the most recent backend of each Service. It serves for packets without ports: later fragments and ICMP errors.
	last    map[netip.Addr]netip.Addr
	cleared time.Time // when both maps were last cleared
}

// openBackends uses the conntrack table of the calling thread's namespace.
func openBackends() (*backends, error) {
	conn, err := openConntrack()
	return &backends{conntrack: conn, cache: make(map[flow]netip.Addr), last: make(map[netip.Addr]netip.Addr)}, err
}

// sender returns the backend that has sent a packet from a Service's address, or the zero address if it is unknown.
func (b *backends) sender(h header, now time.Time) netip.Addr {
	if h.protocol == 0 {
		return b.last[h.from.Addr()]
	}
	if now.Sub(b.cleared) > backendLifetime || len(b.cache) >= maxBackends {
		clear(b.cache)
		clear(b.last)
		b.cleared = now
	}
	backend, ok := b.cache[h.flow]
	if !ok || h.syn { // a new connection with the same ports may have another backend
		client, service := h.to, h.from // the packet is a reply, and conntrack knows the connection by its request
		source, err := b.conntrack.replySource(h.protocol, client, service)
		if err == nil { // a TCP reset may have removed the entry
			backend = source
			b.cache[h.flow], b.last[h.from.Addr()] = backend, backend
		}
	}
	return backend
}

func (b *backends) close() error { return b.conntrack.close() }
