// Package blocks is a peer-to-peer experiment: nodes spread blocks by gossip, as the nodes of Bitcoin do. A node that has
// a block announces the block to its neighbours, and sends it to each neighbour that asks.
//
// examples/experiments/blocks.yaml runs the experiment in pods. "make experiment-blocks" runs it on a mesh and in virtual time.
package blocks

import (
	"encoding/binary"
	"math/bits"
	"math/rand/v2"
	"net"
	"time"
)

// The kinds of messages. A message begins with three bytes: the kind, the number of the block and the number of the piece.
// Only a piece has content after these bytes. The content begins with the time at which the block was mined.
const (
	mine     = iota // from the experimenter: create the block
	announce        // the sender has the whole block
	ask             // the sender wants the block
	piece           // one piece of the block
	repeat          // from the experimenter: announce all blocks again

	pieces, pieceSize = 16, 1000 // the number of pieces in a block, and the bytes of content in a piece
)

// Neighbours returns the neighbours of each of n nodes. The graph is connected and the same on each call: a ring, and one
// random chord from each node.
func Neighbours(n int) [][]int {
	out := make([][]int, n)
	random := rand.New(rand.NewPCG(1, 1))
	for a := range n {
		// The ring leads to the next node, and the chord to any node other than a.
		for _, b := range []int{(a + 1) % n, (a + 1 + random.IntN(n-1)) % n} {
			out[a], out[b] = append(out[a], b), append(out[b], a)
		}
	}
	return out
}

// Mine is the message that makes a node the first to have a block.
func Mine(block byte) []byte { return []byte{mine, block, 0} }

// Repeat is the message that makes a node announce all its blocks again, in case announcements were lost.
func Repeat() []byte { return []byte{repeat, 0, 0} }

// Node runs one node until conn is closed, and calls has for each block once the node has all of its pieces. The node asks
// every peer that announces a block that the node still lacks, which makes up for lost datagrams.
func Node(conn net.PacketConn, neighbours []net.Addr, has func(block byte, mined time.Time)) {
	var got [256]uint16   // by block: a bit for each piece that has arrived
	var mined [256]uint64 // by block: the time of mining, in Unix nanoseconds
	whole := func(block byte) bool { return bits.OnesCount16(got[block]) == pieces }
	send := func(to net.Addr, message ...byte) { _, _ = conn.WriteTo(message, to) } // A failed write is a lost datagram.
	announceToAll := func(block byte) {
		for _, to := range neighbours {
			send(to, announce, block, 0)
		}
	}
	b := make([]byte, 3+pieceSize)
	for {
		n, from, err := conn.ReadFrom(b)
		if err != nil {
			return
		}
		kind, block := b[0], b[1]
		had := whole(block)
		switch {
		case n < 3: // The datagram is too short for a message.
		case kind == announce && !had:
			send(from, ask, block, 0)
		case kind == ask && had:
			for i := range byte(pieces) {
				message := binary.BigEndian.AppendUint64([]byte{piece, block, i}, mined[block])
				send(from, append(message, make([]byte, pieceSize-8)...)...)
			}
		case kind == piece && n == len(b):
			got[block] |= 1 << b[2]
			mined[block] = binary.BigEndian.Uint64(b[3:])
		case kind == repeat:
			for block := range len(got) {
				if whole(byte(block)) {
					announceToAll(byte(block))
				}
			}
		case kind == mine:
			got[block] = 1<<pieces - 1 // The miner has all pieces.
			mined[block] = uint64(time.Now().UnixNano())
		}
		if !had && whole(block) {
			has(block, time.Unix(0, int64(mined[block])))
			announceToAll(block)
		}
	}
}
