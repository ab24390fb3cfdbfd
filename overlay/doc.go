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
