// Package wireguard terminates tunnels to plain WireGuard peers: routers, servers and phones that
// cannot run a gateway of the mesh.
//
// An [Endpoint] is a network interface with a UDP port, a private key and peers, as wg-quick sets one
// up. It also detects dead peers: a peer is up while authenticated packets arrive, and a silent one is
// probed with a handshake. The caller configures addresses, routes and the firewall of the interface.
//
// The names that the example uses are promised, as those of package overlay are: [Open], [Config], [Peer], the functions for
// keys, and the methods and fields in the example. The other names serve meshd, and can change in any release.
package wireguard
