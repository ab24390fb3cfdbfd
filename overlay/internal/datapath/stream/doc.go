// Package stream carries streams between gateways: QUIC connections whose two ends have proven an
// identity key (docs/dev/protocol.md, section 4).
//
// # Terms
//
//   - A path (via.Path) says how a peer is reached: directly, over TLS or through a relay. QUIC knows only addresses, so
//     each path has an address as its name. Path.Name and via.Named convert between the two.
//   - A path or an address is validated, or proven, if the peer has answered a probe there. The owner of the Transport
//     does the probing ([Config].Path, [Config].Proven).
//   - A source is the unit of the limits for clients: an IPv4 address or an IPv6 /64.
//
// # Authentication
//
// TLS proves possession of an identity key and nothing more: the X.509 certificates are throw-away
// wrappers that each [Transport] makes for itself. What the identity means is decided by the
// introduction, the first message on the first stream, which the owner verifies ([Config].Verify).
// Before that no other stream is read. The one exception is enrolment, which has a connection of its
// own that lives for half a minute at most and carries one stream.
//
// # One connection for each peer
//
// A connection is made when a stream is requested, or by [Transport.Introduce], and closes after a
// minute without traffic. A newer connection to a peer replaces the older connection. The older
// connection drains: it stays open until its streams have ended, for some seconds and a minute at
// most. If the newer connection dies meanwhile, the older connection takes over again.
//
// When two gateways dial each other at the same time, the two sides could disagree on which connection
// is newer. So the connection that the gateway with the smaller identity key has dialled stays:
//
//	If A has accepted a connection from B while A's own dial was in flight,
//	A closes its own connection if B's key is smaller.
//
// The accepting side never closes a connection at once, so the two ends never close different
// connections at the same time.
//
// # Limits on unauthenticated clients
//
// A packet reaches QUIC only if it looks like version 1. The packets that can open a connection must
// first pass a rate limit for each source (guard.go, limiter.go). An address that is not validated gets only a
// stateless Retry. Only a client that answers the Retry, or comes from a validated address, causes
// public-key work. The number of such clients is limited, in total and for each source (admission.go).
// A client counts from its first packet until its introduction is accepted.
package stream
