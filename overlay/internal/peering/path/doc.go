// Package path does NAT traversal and path selection: it finds the addresses at which other gateways
// answer, and the best path to each.
//
// A [Prober] is given candidates: addresses at which a gateway may be. It probes them
// (docs/dev/protocol.md, section 3) and trusts only replies: a reply that echoes an outstanding challenge
// under the key of the pair validates that this identity is behind that address. One validated address
// of a peer is its path.
//
// Both gateways of a pair probe all candidates at once, which punches holes in the NATs between them.
//
// # Choice of a path
//
// Among the paths that answer and that the operator's [Rule] permits, one without a [Defect] comes first, then
// the better kind (direct, second port, TLS, relayed), then the lower RTT.
//
// # Protection of third parties
//
// Records name addresses, and a malicious gateway can name any. An address that is not validated gets
// small probes only, five of them, then one in ten minutes; one per second for each destination,
// whichever peers name it, and fifty per second in all. Some addresses are never probed, see
// [Config.Allowed].
//
// # Time
//
// The package uses timers and the monotonic clock of package time only, so that it runs in a
// testing/synctest bubble.
package path
