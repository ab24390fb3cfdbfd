// Package blocks is a peer-to-peer experiment: nodes spread blocks by gossip, as those of Bitcoin
// do. One that has a block announces it to its neighbours, and sends it to those who ask.
//
// make experiment-blocks runs a node at each site of a recorded planet, as processes on the real
// mesh and in virtual time. It is a test because only tests have virtual time.
package blocks

import (
	"math/bits"
	"math/rand/v2"
	"net"
)

// Messages are kind ‖ number of the block ‖ number of the piece ‖ content.
const (
	mine = iota // from the experimenter
	announce
	ask
	piece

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

// Node runs until its socket is closed, and tells of each block when it has all of it. It asks
// everybody who announces a block that it lacks, which makes up for lost datagrams.
func Node(conn net.PacketConn, neighbours []net.Addr, has func(block byte)) {
	var got [256]uint16 // a bit for each piece
	whole := func(block byte) bool { return bits.OnesCount16(got[block]) == pieces }
	send := func(to net.Addr, message ...byte) { _, _ = conn.WriteTo(message, to) } // as good as lost
	b := make([]byte, 3+pieceSize)
	for n, from, err := conn.ReadFrom(b); err == nil; n, from, err = conn.ReadFrom(b) {
		kind, block, had := b[0], b[1], whole(b[1])
		switch {
		case n < 3:
		case kind == announce && !had:
			send(from, ask, block, 0)
		case kind == ask && had:
			for i := range byte(pieces) {
				send(from, append([]byte{piece, block, i}, make([]byte, pieceSize)...)...)
			}
		case kind == piece:
			got[block] |= 1 << b[2]
		case kind == mine:
			got[block] = 1<<pieces - 1
		}
		if !had && whole(block) {
			has(block)
			for _, to := range neighbours {
				send(to, announce, block, 0)
			}
		}
	}
}
