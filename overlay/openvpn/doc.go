// Package openvpn speaks OpenVPN at the IP level, inside this process and without the openvpn binary. An [Endpoint]
// terminates the point-to-point connection of a router. A [Server] serves many clients that have certificates and pull
// their settings.
//
// # Protocol support
//
// Static key mode (--secret) with CBC ciphers, and TLS mode between exactly two peers in both
// generations: the older one with a configured cipher, P_DATA_V1 and keys from the key method 2 PRF,
// and the negotiated one with P_DATA_V2 and keys from the TLS exporter. Control packets may be
// unprotected, under tls-auth or under tls-crypt. Both run over UDP and over TCP, listening or
// connecting. Compressed packets of the peer are understood; nothing is ever sent compressed.
//
// A Server also has an address pool, pushed options and tls-crypt-v2. With a [Replacement] it takes the place of an
// existing OpenVPN server process, and imitates that process. There is no tap mode, and there are no passwords.
//
// # Usage
//
// Fill a [Config] and call [Open]. Inner packets pass through the [Device] of the Config: a TUN
// ([OpenTUN]), a network stack in the process, or a channel. Open binds the local socket and returns;
// the peer may come later, go away and come back. [Endpoint.Status] reports its state,
// [Endpoint.Changes] wakes a watcher, [Endpoint.Close] ends it.
//
// # Stability
//
// The names that the examples use are promised, as those of package overlay are: [Open] with [Config], [Static] and [TLS],
// [Listen] with [ServerConfig], [Pool] and [Event], and the constants, methods and fields in the examples. The other names serve
// meshd, and can change in any release.
//
// # Terms
//
// The comments of this package use these terms:
//
//	inner packet    an IP packet in the tunnel; an outer packet is what UDP or TCP carries between the peers
//	payload         the decrypted content of a data packet: an inner packet, a ping or an OCC message
//	seal, open      to encrypt and authenticate a packet; to check and decrypt a packet
//	framing         the bytes that mark a payload as compressed or not compressed
//	packet ID       the counter with which a receiver detects replays
//	start time      the timestamp next to the packet ID; a newer start time lets the packet IDs begin at 1 again
//	options string  a summary of one side's settings, which the other side compares with its own settings
//	OCC             OpenVPN's options consistency check; OCC messages carry the options string or an exit notification
//	link            one connection to a peer, until the next restart
//	transport       the UDP or TCP sockets below a link
//	path            a peer's outer address, and over TCP also its connection
//	channel         the part of a link that has the keys and authenticates packets, in static key mode or in TLS mode
//
// TLS mode adds these terms:
//
//	session         the state between two peers from a hard reset on; each side has its own session ID
//	reset           the first control packet of a session (hard reset) or of a renegotiation (soft reset)
//	attempt         a session whose first negotiation has not succeeded yet; only the active session carries data
//	key             one TLS handshake within a session, and the resulting data key; the first key has key ID 0
//	key message     what each side sends after a TLS handshake: random bytes, its options string and its peer info
//	peer info       variables such as IV_CIPHERS and IV_PROTO, with which a side announces what it supports
//	control text    a NUL-terminated command within TLS, such as PUSH_REQUEST, PUSH_REPLY or EXIT
//	push, pull      a server pushes options, such as addresses and routes, to a client that pulls them
//	wrapping        the protection of control packets: none, tls-auth or tls-crypt
//	WKc             a client's own tls-crypt-v2 key, encrypted with the server's key (wrapped client key)
//	cookie          a session ID that is an HMAC of the peer's address; its return proves that the address is not spoofed
//	peer ID         a number in P_DATA_V2 packets, by which a server recognises a client whose address has changed
//
// The first byte of a packet in TLS mode has the opcode in its upper five bits (p[0]>>3), and the key ID in the rest.
//
// # Unauthenticated traffic
//
// Packets that fail a check are dropped without an answer and counted by [Reason]. In TLS mode without
// tls-auth or tls-crypt any host that can send from the peer's address can start handshakes; these are
// limited in number and rate, and never disturb the keys in use.
//
// Static key mode has no forward secrecy: an attacker who learns the key can decrypt all recorded
// traffic. Prefer TLS mode where the router offers it.
package openvpn
