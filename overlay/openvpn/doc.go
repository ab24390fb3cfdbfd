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
// A Server also has an address pool, pushed options and tls-crypt-v2. With a [Replacement] it behaves like an OpenVPN
// process. There is no tap mode, and there are no passwords.
//
// # Usage
//
// Fill a [Config] and call [Open]. Inner packets pass through the [Device] of the Config: a TUN
// ([OpenTUN]), a network stack in the process, or a channel. Open binds the local socket and returns;
// the peer may come later, go away and come back. [Endpoint.Status] reports its state,
// [Endpoint.Changes] wakes a watcher, [Endpoint.Close] ends it.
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
