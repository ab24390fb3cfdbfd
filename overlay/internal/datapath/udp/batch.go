package udp

import (
	"slices"

	"golang.zx2c4.com/wireguard/conn"
)

// Batch is the memory for the calls of a receive function by one goroutine.
//
// Any conn.ReceiveFunc can copy datagrams into a Batch. The receive functions of a Bind avoid that copy for WireGuard's
// data packets in a GRO message: they give the socket's buffer to the Batch, and take a spare buffer in exchange.
// Each buffer has one owner at any time, so several goroutines can decrypt while another goroutine reads the socket.
//
// The signature of conn.ReceiveFunc has no place for the spare buffers. They lie in the capacity of its first argument,
// where wrappers pass them on, and other receive functions do not see them:
//
//	| one buffer for each datagram | batchMarker | spare buffers |
//	0                              len                           cap
type Batch struct {
	own   [][]byte // the buffers for copies
	bufs  [][]byte // the argument of receive: the buffers of own, which receive replaces for datagrams that it does not copy
	sizes []int
	from  []conn.Endpoint
	count int // datagrams of the last call
}

// WholeRead is the number of buffers with which a Batch takes all full GRO messages of one read of the socket. The receive
// functions of a Bind accept such a Batch, although it exceeds BatchSize.
const WholeRead = 256

// MaxReceiveOf returns the number of buffers that the receive functions of a bind accept.
func MaxReceiveOf(b conn.Bind) int {
	if larger, ok := b.(interface{ MaxReceive() int }); ok {
		return larger.MaxReceive()
	}
	return b.BatchSize()
}

// spareBuffers is the number of GRO messages of a Batch that are not copied. Four or five full messages fill WholeRead buffers.
const spareBuffers = 6

// batchMarker is the buffer whose address shows sparesOf that a slice of buffers belongs to a Batch.
var batchMarker [1]byte

// NewBatch returns a Batch for one datagram in each buffer. No buffer may be shorter than the last buffer.
func NewBatch(bufs [][]byte) *Batch {
	all := slices.Concat(bufs, [][]byte{batchMarker[:]}, make([][]byte, spareBuffers))
	return &Batch{own: bufs, bufs: all[:len(bufs):len(all)], sizes: make([]int, len(bufs)), from: make([]conn.Endpoint, len(bufs))}
}

// Size returns the maximum number of datagrams.
func (b *Batch) Size() int { return len(b.own) }

// Receive calls receive once, and returns the number of datagrams.
func (b *Batch) Receive(receive conn.ReceiveFunc) (_ int, err error) {
	copy(b.bufs[:b.count], b.own) // The last call may have replaced these buffers with parts of a GRO message.
	b.count, err = receive(b.bufs, b.sizes, b.from)
	return b.count, err
}

// Datagram returns a datagram, which the caller may read and modify until the next Receive.
func (b *Batch) Datagram(i int) ([]byte, conn.Endpoint) { return b.bufs[i][:b.sizes[i]], b.from[i] }

// sparesOf returns the spare buffers if bufs belongs to a Batch. A spare buffer is nil until its first exchange.
func sparesOf(bufs [][]byte) [][]byte {
	rest := bufs[len(bufs):cap(bufs)]
	if len(rest) == 0 || len(rest[0]) == 0 || &rest[0][0] != &batchMarker[0] {
		return nil
	}
	return rest[1:]
}
