package udp

import (
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// sendOptions say how datagrams to an endpoint are sent.
type sendOptions struct {
	segment int        // longest GSO segment in bytes; 0: no GSO
	source  netip.Addr // not valid: the kernel picks one

	doubted int // segment before an error that the source address may have caused
}

// retry is how long a refused option stays off: by then an uplink may have a larger MTU, or an address
// be back. Trying costs one system call.
const retry = 10 * time.Second

// refusals are the send options that the kernel refused for an endpoint.
type refusals struct {
	segment atomic.Int64 // least length of segments that it refused; 0: none
	source  atomic.Bool  // the source
	since   atomic.Pointer[time.Time]
}

// options returns how to send to the endpoint now; longest is the GSO limit of the socket.
func (e *Endpoint) options(longest int) sendOptions {
	w := sendOptions{segment: longest, source: e.source}
	p := &e.refused
	segment, source := p.segment.Load(), p.source.Load()
	if segment == 0 && !source {
		return w
	}
	if since := p.since.Load(); since != nil && time.Since(*since) >= retry {
		p.segment.Store(0)
		p.source.Store(false)
		return w
	}
	if segment > 0 {
		w.segment = min(longest, int(segment)-1)
	}
	if source {
		w.source = netip.Addr{}
	}
	return w
}

// learn remembers how w differs from the options that were tried first.
func (e *Endpoint) learn(first, w sendOptions) {
	now := time.Now()
	e.refused.since.Store(&now)
	if w.segment != first.segment {
		e.refused.segment.Store(int64(w.segment) + 1)
	}
	if w.source != first.source {
		e.refused.source.Store(true)
	}
}

// back notes that a packet arrived at the source address: if it was gone, this host has it again, as
// with a VRRP address.
func (e *Endpoint) back() {
	if e.refused.source.Load() {
		e.refused.source.Store(false)
	}
}

// after changes the options after an error of a message, and reports whether the message is to be sent
// again. joined: it was several datagrams of size bytes.
//
// What the errors mean (udp_send_skb and ip_route_output_key_hash_rcu of the kernel,
// ip6_datagram_send_ctl for IPv6): a segment that does not fit into one packet is EMSGSIZE, and was
// EINVAL until Linux 6.14; EIO means that checksum offload is not available on this interface or under
// this IPsec policy. An address that is not ours is EINVAL; one that has no route, as with rules for
// each uplink, is what a missing route is.
func (w *sendOptions) after(errno unix.Errno, joined bool, size int) bool {
	switch {
	case joined && errno == unix.EIO:
		w.segment = 0
	case joined && errno == unix.EMSGSIZE:
		w.segment = size - 1
	case joined && errno == unix.EINVAL:
		w.doubted = max(w.doubted, w.segment)
		w.segment = size - 1
	case w.source.IsValid() && noRoute(errno):
		w.source = netip.Addr{}
		w.segment = max(w.segment, w.doubted)
	default:
		return false
	}
	return true
}

// noRoute tells errors of a search for a route: they hold for everything that
// goes to the same place. The last three are routes of the types prohibit,
// unreachable and blackhole (fib_props of the kernel).
func noRoute(errno unix.Errno) bool {
	switch errno {
	case unix.EADDRNOTAVAIL, unix.ENETUNREACH, unix.ENETDOWN, unix.ENODEV, unix.EACCES, unix.EHOSTUNREACH, unix.EINVAL:
		return true
	}
	return false
}
