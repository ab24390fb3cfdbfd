package udp

import (
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// sendOptions say how datagrams to an endpoint are sent. The kernel may refuse either option: GSO, or the source address.
// The sender then turns the option off or lowers it (fallBack), and sends the message again. If that succeeds, the
// Endpoint remembers the refusal for refusalLifetime, so that the next batches do not fail first.
type sendOptions struct {
	segment int        // the maximum GSO segment size in bytes; 0 turns GSO off
	source  netip.Addr // if invalid, the kernel selects the source address

	// segmentBeforeError is the value of segment before an EINVAL, which either GSO or the source address may have
	// caused. If the source address turns out to be the cause, fallBack restores this value.
	segmentBeforeError int
}

// refusalLifetime is how long a refused option stays off. By then an uplink may have a larger MTU, or the source
// address may have returned. Another attempt costs one system call.
const refusalLifetime = 10 * time.Second

// refusals are the send options that the kernel refused for an endpoint.
type refusals struct {
	segment atomic.Int64              // the smallest segment size that the kernel refused, or 0
	source  atomic.Bool               // the kernel refused the source address
	since   atomic.Pointer[time.Time] // the time of the last refusal
}

// options returns the send options for the endpoint, without the recently refused options. maxSegment is the GSO
// limit of the socket.
func (e *Endpoint) options(maxSegment int) sendOptions {
	o := sendOptions{segment: maxSegment, source: e.source}
	refused := &e.refused
	segment := refused.segment.Load()
	source := refused.source.Load()
	if segment == 0 && !source { // Nothing was refused.
		return o
	}
	if since := refused.since.Load(); since != nil && time.Since(*since) >= refusalLifetime {
		refused.segment.Store(0)
		refused.source.Store(false)
		return o
	}
	if segment > 0 {
		o.segment = min(maxSegment, int(segment)-1)
	}
	if source {
		o.source = netip.Addr{}
	}
	return o
}

// rememberRefusal records which of the initial options had to change before a send succeeded.
func (e *Endpoint) rememberRefusal(initial, o sendOptions) {
	now := time.Now()
	e.refused.since.Store(&now)
	if o.segment != initial.segment {
		e.refused.segment.Store(int64(o.segment) + 1) // o.segment is the largest size that is still allowed.
	}
	if o.source != initial.source {
		e.refused.source.Store(true)
	}
}

// sourceRestored clears the refusal of the source address, after a packet has arrived at that address. This
// happens when a VRRP address returns to this host.
func (e *Endpoint) sourceRestored() {
	if e.refused.source.Load() {
		e.refused.source.Store(false)
	}
}

// fallBack turns off the option that may have caused a send error, and reports whether to send the message again.
// gso says that the message held several datagrams of size bytes.
//
// The errors come from udp_send_skb, ip_route_output_key_hash_rcu and ip6_datagram_send_ctl of the kernel:
//
//	EIO       the interface or the IPsec policy has no checksum offload
//	EMSGSIZE  a segment exceeds the MTU
//	EINVAL    the source address is not local; until Linux 6.14 also: a segment exceeds the MTU
//
// A source address without a route, as with policy routing for each uplink, causes the usual routing errors.
func (o *sendOptions) fallBack(errno unix.Errno, gso bool, size int) bool {
	switch {
	case gso && errno == unix.EIO:
		o.segment = 0
	case gso && errno == unix.EMSGSIZE:
		o.segment = size - 1
	case gso && errno == unix.EINVAL: // The cause is unknown. Try without GSO for this size first.
		o.segmentBeforeError = max(o.segmentBeforeError, o.segment)
		o.segment = size - 1
	case o.source.IsValid() && isRoutingError(errno):
		o.source = netip.Addr{}
		o.segment = max(o.segment, o.segmentBeforeError)
	default:
		return false
	}
	return true
}

// isRoutingError reports whether errno comes from the route lookup, and so applies to all datagrams for the
// destination. The last three errors stand for routes of the types prohibit, unreachable and blackhole (fib_props
// of the kernel).
func isRoutingError(errno unix.Errno) bool {
	switch errno {
	case unix.EADDRNOTAVAIL, unix.ENETUNREACH, unix.ENETDOWN, unix.ENODEV, unix.EACCES, unix.EHOSTUNREACH, unix.EINVAL:
		return true
	}
	return false
}
