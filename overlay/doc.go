// Package overlay runs a gateway of a mesh VPN on WireGuard inside a Go program. The mesh has no central server.
//
// Most programs should start with package [github.com/planetmesh/planetmesh/overlay/meshnet], which joins and starts a
// member in one call. This package is the layer beneath. docs/library.md is the guide, and docs/concepts.md defines the terms.
//
// # Create and join a mesh
//
// [Init] creates a mesh in a [Store], and [Open] starts its first gateway:
//
//	store := overlay.OpenDir("state")
//	created, err := overlay.Init(store, overlay.InitRequest{Mesh: "acme", Site: "zurich"})
//	mesh, err := overlay.Open(ctx, overlay.Config{Store: store, Port: overlay.DefaultPort})
//	defer mesh.Close()
//	ticket, err := mesh.Ticket(overlay.TicketRequest{Site: "lagos"})
//
// The ticket's text is all that the next member needs. It calls [ParseTicket] and [Join] once, and [Open] at every start.
//
// # Dial and listen
//
// By default a gateway has a network stack inside its process, and needs no privilege. [Mesh.DialContext], [Mesh.Listen] and
// [Mesh.ListenPacket] work like those of package net. The names of sites and gateways are host names, as in "lagos:80".
// [Mesh.WhoIs] says who has called.
//
// # Observe and administer
//
// [Mesh.Status] is a snapshot, and [Mesh.Watch] a stream of events. [Mesh.Issuer] lists and revokes members and tickets.
// [Mesh.Trust] has the CAs, the signed ACL and the audit log.
//
// The other types of this package are the arguments and results of those calls. Most are aliases, whose comments lead to
// their fields and methods.
//
// # Stability
//
// A program that follows the manual, the examples or the Example functions keeps working with later releases. A release
// breaks such a program only where users gain by it, and CHANGELOG.md then has the upgrade step.
//
// That promise covers the names of this package, with the fields and methods of its aliases. Structs may gain fields, so
// write their literals with field names. Import this package, and not the packages that the aliases lead to.
// Those also have what only meshd needs, which can change in any release.
package overlay
