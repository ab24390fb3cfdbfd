// Package embedtest runs nettest, gRPC and hashicorp/raft on the sockets of package overlay, and a program against the
// kernel of a LAN. make e2e-embed runs it, and the packages below it.
// demomember is the program of make demo-embed.
package embedtest
