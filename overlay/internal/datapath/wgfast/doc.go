// Package wgfast is the default data path: a WireGuard implementation that processes packets in
// batches.
//
// It speaks the protocol of the paper "WireGuard: Next Generation Kernel Network Tunnel"
// (https://www.wireguard.com/papers/wireguard.pdf), to whose sections the comments refer, and does
// what wireguard-go does where the paper leaves a choice. Packages tun, conn, replay, ratelimiter and
// tai64n of that module are in use here, and its device is what the tests talk to.
//
// # Packet path
//
// The kernel hands over up to 64 KiB of a flow as one packet, which waits whole in the queue of package fq. It is
// segmented once, into transport messages, which are encrypted in place and leave in one system call. The other side gets them in one
// call as well, decrypts them in place, and writes those of a flow to its interface as one packet
// again, without moving them. On an idle link no packet waits for another goroutine.
//
// # Goroutines
//
// One reads the interface, one each socket, one watches whether the interface goes up or down, and up
// to four answer handshakes. While there is a backlog, further ones seal and open, and one waits for each socket that is full.
// Peers have none: their timers are those of the runtime. All end in
// [Device.Close].
//
// # Endpoints
//
// A peer keeps the endpoint that it was added with, wherever its messages come from: there is no
// roaming, since package path decides where a peer is.
package wgfast
