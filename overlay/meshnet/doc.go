// Package meshnet makes a Go program a member of a mesh. It needs no root, no network interface and no daemon.
//
// Get a ticket from a gateway of the mesh (meshd ticket --site app --prefix 10.99.0.1/32), and start with it:
//
//	g, err := meshnet.Start(ctx, meshnet.Config{Dir: "state", Ticket: os.Getenv("MESH_TICKET")})
//	if err != nil {
//		return err
//	}
//	defer g.Close()
//
// The first start joins the mesh and stores keys and a certificate in Dir; later starts need no ticket.
//
// A mesh needs no meshd at all: one program creates it with [Create], and admits the others with [Gateway.Ticket].
// Package [github.com/planetmesh/planetmesh/meshd/control] lets meshd's commands operate such a program.
//
// # Terms
//
// A gateway is one member of the mesh, and a site is a named group of gateways. Several programs in one site are its
// replicas. An issuer is a gateway that signs certificates, and a ticket is a secret text that an issuer exchanges for a
// certificate. A permanent member has a Dir, and outlasts the loss of any other machine. An ephemeral ticket admits
// ephemeral members, for jobs. Such a member needs no stored state, and ends when no issuer renews its certificate.
// A leaf is an ephemeral member that connects only to the members that it uses, for clients.
//
// # Peers
//
// [Gateway.Peers] and [Gateway.WatchPeers] list the members of a site, and [Gateway.Self] describes this member.
// [Gateway.AddIssuer] lets the mesh admit and renew members without its founder. examples/raft uses all of them.
//
// # Connections
//
// [Gateway.DialContext], [Gateway.Listen] and [Gateway.ListenPacket] work like those of package net, and reach only
// the mesh. A host is the name of a site or a gateway, or an address in the LAN of any site. To exchange IPv4
// packets the program needs an IPv4 address, which its ticket grants. Dials of a site's name spread over the programs
// of that site, and [Gateway.Resolver] serves libraries that look up a name before they dial.
//
//	response, err := g.HTTPClient().Get("http://zurich/")
//	listener, err := g.Listen("tcp", ":80")
//
// If a program ends without [Gateway.Close], its peers reset its connections within a minute, also at the hosts of LANs.
// If the program's machine disappears too, a peer that does not write needs a third member outside its LAN to confirm that.
// docs/library.md has the limits.
//
// # The caller's identity
//
// [Gateway.WhoIs] names the gateway, site and organisation behind a remote address, from its certificate. A server
// can authorise requests with it, without passwords or TLS certificates of its own.
//
// # Everything else
//
// [Gateway.Mesh] returns the [overlay.Mesh] beneath, for status, events and ACLs. The examples show
// serving, dialling, gRPC, a new mesh and tickets. docs/library.md is the guide.
package meshnet
