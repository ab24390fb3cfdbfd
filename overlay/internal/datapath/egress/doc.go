// Package egress is the one send path of a gateway (docs/dev/queueing.md). A [Sender] has the queues of package fq, their
// rate limits, and the goroutines that empty them.
//
// Package wgfast, the project's own WireGuard device, queues the packets for its peers here before it encrypts them.
// All other traffic has an [Outlet]: what the gateway relays for a pair of others, what goes to attached routers and
// phones, and the messages of a WireGuard device that has no queues of its own.
//
// A segment is one packet on the wire; a queued packet may hold several segments (GSO). A burst is the segments that one
// queue sends in one turn. The reader is the goroutine that reads the TUN interface.
package egress
