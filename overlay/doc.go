// Package overlay is a site-to-site mesh VPN on WireGuard, with no central server.
//
// A program that only joins a mesh, to dial and listen in it, should start with
// package [github.com/planetmesh/planetmesh/overlay/meshnet], which is much smaller.
// This package has everything beneath it, and is what meshd is built on.
//
// A mesh consists of sites. At each site one or more gateways run a [Mesh] and
// announce the prefixes that their certificates grant. Every other gateway routes
// these prefixes to them over WireGuard: directly where NAT traversal succeeds,
// else through a relay, over TLS if UDP is blocked.
//
// # Terms
//
//   - A member is a gateway with a valid certificate, and a peer is another member.
//   - A record is what a member signs about itself and sends to the others: its certificate, keys, endpoints and routes.
//   - The underlay is the network between the gateways. An endpoint is an underlay address with a UDP port.
//     A seed is an endpoint that a gateway contacts first.
//   - An overlay address is a gateway's own IPv6 address in the mesh, derived from its identity key.
//   - A path is a way to reach a peer: direct, through a relay, or over TLS. An answered probe validates the path.
//   - A grant is a prefix or a role that a certificate gives to a gateway.
//   - An issuer is a gateway with an intermediate CA key (its issuing key). It admits, renews and revokes members.
//   - A ticket is a join token from an issuer. A pool is a prefix from which a ticket gives each member one address.
//   - An organisation is a part of a mesh with its own address ranges, issuers and ACL.
//     The founder is the gateway that has created the mesh, and its organisation is the first.
//   - A [Document] is the signed access policy of an organisation. Its signers are the issuers that may sign the next version.
//   - An ephemeral member is a member only while it runs.
//   - A leaf is an ephemeral member that keeps sessions only with two home gateways, and connects to other members on demand.
//   - An attached peer is a router or a phone that is no member, and connects to a gateway by OpenVPN or plain WireGuard.
//   - The active gateway is the one among the gateways of a site to which other sites send the packets for a prefix.
//   - An exit node is a site that forwards the internet traffic of other sites.
//   - A finding is a warning or a note of a check, with its cause and its fix.
//   - JSON-stable marks a type whose JSON form stays compatible between releases.
//
// # Making a mesh
//
// [Init] creates a mesh, its root CA and its first gateway in a [Store]. [Open]
// starts the gateway. It issues tickets with [Mesh.Ticket]; a ticket's text is all
// that another site needs for [Join], after which it calls [Open] too.
//
// # With and without root
//
// A site gateway uses a network interface of the host ([DeviceTUN]). A program
// that only makes and accepts connections uses a network stack inside its process
// ([DeviceNetstack]): [Mesh.DialContext], [Mesh.Listen] and [Mesh.ListenPacket]
// work like those of package net and need no privilege. Site and gateway names
// are host names, so "http://lagos" is an address for a client. A dial right after
// [Open] waits until the other gateway is reachable, as does [Mesh.WaitReachable];
// an [UnreachableError] says which gateway is down, and why. [Mesh.WhoIs] names
// the owner of a caller's address.
//
// # Observing and administering
//
// [Mesh.Status] is a snapshot and [Mesh.Watch] a stream of events. [Issuer] lists
// and revokes members. [Trust] has CA operations, key rotation, the ACL and the
// audit log. [TestBed] emulates WAN latency and loss.
//
// # Names that exist for meshd
//
// The functions and methods that only the daemon needs are marked as deprecated, so that the documentation folds them.
// They keep working, as every released name does. The package gains no more of them.
//
// # Trust
//
// A gateway accepts nothing without a signature. A certificate names the prefixes
// that its gateway may announce, and every receiver verifies every record. A peer is
// configured only after it answered a challenge at the address that packets will be
// sent to. See docs/security.md.
//
// All methods of a Mesh are safe for concurrent use.
package overlay
