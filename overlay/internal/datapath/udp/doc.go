// Package udp is one UDP port over both address families, as a [conn.Bind] of
// wireguard-go: batches in one system call, the kernel's segmentation (GSO) and
// receive (GRO) offloads, and answers that leave from the address that was
// asked. Each address family has one socket that receives.
//
// On Linux sending never blocks. Each destination with a backlog has its own send buffer, so a slow
// interface costs neither the packets of other destinations nor control datagrams.
//
// It takes the place of the library's own StdNetBind, whose Send keeps addresses
// in a pool that both families share: after a packet over IPv4, one over IPv6 can
// go to an address of which the first four bytes are right and twelve are left
// from before (WireGuard/wireguard-go pull request 135).
package udp
