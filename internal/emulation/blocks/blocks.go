// Package blocks is a peer-to-peer experiment: nodes spread blocks by gossip, as those of Bitcoin
// do. One that has a block announces it to its neighbours, and sends it to those who ask.
//
// examples/experiments/blocks.yaml runs it in pods, make experiment-blocks on a mesh and in virtual time.
package blocks

import (
	"encoding/binary"
	"math/bits"
	"math/rand/v2"
	"net"
	"time"
)

// Messages are kind ‖ number of the block ‖ number of the piece ‖ content. The content begins with the time of mining.
const (
	mine = iota // from the experimenter
	announce
	ask
	piece
	repeat // from the experimenter

	pieces, pieceSize = 16, 1000
)

// Neighbours is a connected graph that is the same each time: a ring, and one random chord from each node.
func Neighbours(n int) [][]int {
	out, random := make([][]int, n), rand.New(rand.NewPCG(1, 1))
	for a := range n {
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

// Node runs until its socket is closed, and tells of each block when it has all of it. It asks
// every peer that announces a block that it lacks, which makes up for lost datagrams.
func Node(conn net.PacketConn, neighbours []net.Addr, has func(block byte, mined time.Time)) {
	var got [256]uint16   // a bit for each piece
	var mined [256]uint64 // Unix nanoseconds
	whole := func(block byte) bool { return bits.OnesCount16(got[block]) == pieces }
	send := func(to net.Addr, message ...byte) { _, _ = conn.WriteTo(message, to) } // as good as lost
	announceToAll := func(block byte) {
		for _, to := range neighbours {
			send(to, announce, block, 0)
		}
	}
	b := make([]byte, 3+pieceSize)
	for n, from, err := conn.ReadFrom(b); err == nil; n, from, err = conn.ReadFrom(b) {
		kind, block, had := b[0], b[1], whole(b[1])
		switch {
		case n < 3:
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
			got[block], mined[block] = 1<<pieces-1, uint64(time.Now().UnixNano())
		}
		if !had && whole(block) {
			has(block, time.Unix(0, int64(mined[block])))
			announceToAll(block)
		}
	}
}
