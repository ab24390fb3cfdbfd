// Package egress is the one send path of a gateway (docs/dev/queueing.md). A [Sender] has the queues of package fq, their
// rate limits, and the goroutines that empty them.
//
// Package wgfast queues the packets for its peers here before it encrypts them. All other traffic has an [Outlet]: what
// the gateway relays for a pair of others, what goes to attached routers and phones, and the messages of a WireGuard
// device that has no queues of its own.
package egress
