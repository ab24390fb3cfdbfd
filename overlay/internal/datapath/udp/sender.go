package udp

import (
	"errors"

	"golang.zx2c4.com/wireguard/conn"
)

// Sender is a conn.Bind for a device that queues packets itself. Its methods are safe for concurrent use.
type Sender interface {
	// SendBatch sends WireGuard messages in order, and never blocks. tos is the TOS byte of the packets
	// in them; the Sender decides how much of it the outer header gets. If the socket of this peer is
	// full, the messages from taken on are left to the caller. The error is about taken ones that are lost.
	SendBatch(bufs [][]byte, to conn.Endpoint, tos byte) (taken int, err error)
	// WaitWritable returns when the socket of a peer has room again, and after 10 ms at the latest.
	WaitWritable(to conn.Endpoint)
}

// SenderOf returns b if it is a Sender. Any other Bind takes all messages and ignores the TOS byte.
func SenderOf(b conn.Bind) Sender {
	if s, ok := b.(Sender); ok {
		return s
	}
	return plainSender{b}
}

type plainSender struct{ bind conn.Bind }

func (s plainSender) SendBatch(bufs [][]byte, to conn.Endpoint, _ byte) (int, error) {
	return len(bufs), s.bind.Send(bufs, to)
}

func (plainSender) WaitWritable(conn.Endpoint) {}

// Options say how a batch is sent.
type Options struct {
	Class Class
	// TOS is the TOS byte of IPv4 or the traffic class of IPv6.
	TOS byte
	// Flow separates senders to one destination, such as the peers behind a relay: each has its own buffer.
	Flow uint64
}

// Class selects the send buffer of a batch.
type Class uint8

// The classes.
const (
	// Data has a buffer for each destination and flow. The caller drops what does not fit.
	Data Class = iota
	// Queued is Data from a caller that keeps what does not fit. Its buffer is shorter.
	Queued
	// Control has a buffer that data cannot fill.
	Control
)

// ClassOf is the class of WireGuard messages from a device without a queue: Control for a handshake
// initiation or response, else Data.
func ClassOf(bufs [][]byte) Class {
	if len(bufs) == 1 && len(bufs[0]) > 0 && (bufs[0][0] == 1 || bufs[0][0] == 2) {
		return Control
	}
	return Data
}

// Result says what became of a batch.
type Result struct {
	// Taken is the number of datagrams, from the first on, that were sent or lost. The buffer had no room
	// for the others.
	Taken int
	// Lost is how many of the taken ones could not be sent.
	Lost int
}

// All is the Result of n datagrams that were all sent, or all lost to an error.
func All(n int, err error) (Result, error) {
	if err != nil {
		return Result{Taken: n, Lost: n}, err
	}
	return Result{Taken: n}, nil
}

// ErrFull says that datagrams were dropped because their send buffer was full.
var ErrFull = errors.New("send buffer is full")

// The ECN field: the two low bits of the TOS byte (RFC 3168, section 5).
const (
	NotECT  = 0
	ECT1    = 1
	ECT0    = 2
	CE      = 3
	ECNMask = 3
)

// TOSOf is the TOS byte of the datagram that an endpoint came with, 0 if it is not known.
func TOSOf(from conn.Endpoint) byte {
	if e, ok := from.(interface{ TOS() byte }); ok {
		return e.TOS()
	}
	return 0
}
