// Package udp is one UDP port over both address families, as a [conn.Bind] of wireguard-go. The port sends and
// receives batches in one system call, uses the kernel's segmentation (GSO) and receive (GRO) offloads, and sends
// a reply from the address at which the request arrived. Each address family has one receiving socket.
//
// A message is one element of sendmmsg(2) or recvmmsg(2). With GSO or GRO, a message holds several datagrams.
//
// Datagrams are data, which is tunnelled traffic, or control datagrams, such as handshakes and probes ([Class]).
//
// If the reader cannot keep up, active queue management (AQM) with CoDel (RFC 8289) bounds the delay in the receive
// buffer. It drops data datagrams, or marks them with the ECN code point CE.
//
// On Linux sending never blocks. Each destination with a backlog has its own send buffer, so a slow interface
// causes no loss for other destinations or for control datagrams. Each of those buffers is a further socket on the same
// port, a send socket. The backlog of a socket is the datagrams that the interface has not sent yet.
//
// The package replaces wireguard-go's StdNetBind, whose Send keeps addresses in a pool that both families share.
// After an IPv4 packet, StdNetBind can send an IPv6 packet to an address whose last twelve bytes are stale
// (WireGuard/wireguard-go pull request 135).
package udp
