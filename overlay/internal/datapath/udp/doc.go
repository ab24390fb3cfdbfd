// Package udp is one UDP port over both address families, as a [conn.Bind] of wireguard-go. The port sends and
// receives batches in one system call, uses the kernel's segmentation (GSO) and receive (GRO) offloads, and sends
// a reply from the address at which the request arrived. Each address family has one receiving socket.
//
// A message is one element of sendmmsg(2) or recvmmsg(2). With GSO or GRO, a message holds several datagrams.
//
// On Linux sending never blocks. Each destination with a backlog has its own send buffer, so a slow interface
// causes no loss for other destinations or for control datagrams.
//
// The package replaces wireguard-go's StdNetBind, whose Send keeps addresses in a pool that both families share.
// After an IPv4 packet, StdNetBind can send an IPv6 packet to an address whose last twelve bytes are stale
// (WireGuard/wireguard-go pull request 135).
package udp
