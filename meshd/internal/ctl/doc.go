// Package ctl is the control socket of meshd, server and client: HTTP with JSON bodies on
// a Unix socket that only the daemon's user can reach.
//
// routes.go declares each route as a Call, with the types of its request and response and with the method of Server that
// answers it. The client and the server use the same declaration. Most methods of Server only pass the request to package overlay.
//
// Terms:
//
//   - matrix: the measurements between all pairs of gateways.
//
// docs/reference/control-socket.md is the reference of its routes, fields and errors. A test fails
// if a route or a field is missing there.
package ctl
