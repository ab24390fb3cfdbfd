// Package ctl is the control socket of meshd, server and client: HTTP with JSON bodies on
// a Unix socket that only the daemon's user can reach.
//
// docs/reference/control-socket.md is the reference of its routes, fields and errors. A test fails
// if a route or a field is missing there.
package ctl
