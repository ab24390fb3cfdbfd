// Package ctl is the control socket of meshd, server and client: HTTP with JSON bodies on
// a Unix socket that only the daemon's user can reach.
//
// routes.go declares each route as a Call, with the types of its request and response and with the method of Server that
// answers it. The client and the server use the same declaration. Most methods of Server only pass the request to package overlay.
//
// Terms:
//
//   - member: a gateway with a valid certificate. An ephemeral member is a member only while it runs.
//   - organisation: a part of the mesh with its own address range, issuers and ACL.
//   - issuer: a gateway with an intermediate CA, which admits, renews and revokes members. The authority is the root CA.
//   - ticket: a join token, which a new gateway redeems at an issuer.
//   - grant: the prefixes that a member's certificate lets it announce, and its roles, such as relay.
//   - document: the signed settings of an organisation: ACL, imports, and the signers, which may sign the next version.
//   - attachment: an OpenVPN router or server, or a plain WireGuard peer, at this gateway.
//   - route set: a named list of routes that a program or an operator adds while meshd runs.
//   - finding: a problem with its fix. It is a warning, or a note if it is not known to break anything.
//   - matrix: the measurements between all pairs of gateways.
//
// docs/reference/control-socket.md is the reference of its routes, fields and errors. A test fails
// if a route or a field is missing there.
package ctl
