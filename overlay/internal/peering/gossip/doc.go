// Package gossip spreads small messages between gateways and reports when one of them seems to have
// failed or joined. It is hashicorp's memberlist with a custom transport and an input filter
// (docs/dev/protocol.md, section 5).
//
// # Membership is only a hint
//
// memberlist trusts every member, so this package reports membership only as hints. [Config].OnHint and
// [Gossip.Members] may trigger an earlier probe; they must never add or remove a path, a peer or a
// route. The user messages for [Config].OnUser are signed records, which their receiver verifies.
//
// # The filter
//
// memberlist never sees a byte that came from the network. Packets and the state exchange on streams
// are parsed here, validated and re-encoded; memberlist gets what this package has written:
//
//	link datagram ─ Packet ─ parse ─ check ─┬─ re-encode ─ queue ─ memberlist
//	                                        └─ user messages ─ queue ─ OnUser
//	stream ─ Stream ─ parse ─ check ─ re-encode ─ memberlist
//
// The filter drops a whole packet if an unmodified memberlist of our version would not produce its structure:
// compression, encryption, labels, deep nesting or a wrong checksum. The filter drops a single message if that message
// is about a gateway that is not in the record store, or has the wrong address, port or protocol version for the
// gateway. The rest of such a packet passes. Every drop is counted.
//
// Packets and streams are exchanged only with authenticated peers. memberlist can address a gateway only by its name
// and overlay address, which is the gateway's own IPv6 address in the mesh.
//
// # Terms
//
//   - A user message is memberlist's term for a message of the application, as opposed to memberlist's own messages.
//   - A state exchange is memberlist's push/pull: two members send each other their lists of members over a stream.
//   - A monitored peer is one whose failure the caller would notice by its own probes; see [Config].Monitored.
//   - A cell is the part of the mesh that one memberlist knows; see [Near].
//   - Anti-entropy is the periodic comparison of record stores, outside this package, which repairs what gossip has lost.
//   - A stored gateway has a record in the record store; see [Config].Addr.
package gossip
