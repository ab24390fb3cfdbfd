package wgfast

import (
	"bytes"
	"hash/maphash"
	"math/rand/v2"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
)

func TestPackedFramesKeepPacketsAndFlows(t *testing.T) {
	random, seed := rand.New(rand.NewPCG(1, 2)), maphash.MakeSeed()
	s := &deviceSource{bufs: buffers(maxBatch, headerSize+1420), sizes: make([]int, maxBatch)}
	packed := 0
	for round := range 200 {
		for i := range maxBatch {
			s.sizes[i] = 1420
			b := s.packet(i)
			clear(b)
			b[0], b[6+3*(round%2)], b[100] = [...]byte{0x60, 0x45}[round%2], 17, byte(i)
			switch random.IntN(1 + round) {
			case 0:
				b[1+random.IntN(ipv6Header+8)] = byte(random.Uint32())
			case 1:
				s.sizes[i] = ipv6Header + random.IntN(1380)
			}
		}
		for i := 0; i < maxBatch; {
			f := s.coalesce(i, maxBatch)
			for j := range f.segments() {
				got := make([]byte, f.segmentSize(j))
				if f.copySegment(got, j); !bytes.Equal(got, s.packet(i)) {
					t.Fatalf("round %d: packet %d has changed", round, i)
				}
				if egress.FlowHash(seed, got) != egress.FlowHash(seed, f.packet) || trafficClass(got) != trafficClass(f.packet) {
					t.Fatalf("round %d: packet %d is queued with another flow", round, i)
				}
				i, packed = i+1, packed+min(j, 1)
			}
			f.free()
		}
	}
	if packed < 100*maxBatch {
		t.Errorf("only %d packets share a frame", packed)
	}
}
