package link

import (
	"bytes"
	"math/rand/v2"
	"testing"
)

// cut returns the datagrams in which a packet leaves.
func cut(t testing.TB, n *memNet, from, to *gateway, packet []byte) (fragments [][]byte) {
	t.Helper()
	before := len(n.sentBy(from.addr))
	if err := from.Bind().Send([][]byte{packet}, from.peer(to.own.ID).endpoint); err != nil {
		t.Fatal(err)
	}
	for _, d := range n.sentBy(from.addr)[before:] {
		fragments = append(fragments, bytes.Clone(d.b))
	}
	return fragments
}

func TestPiecesFitAndAreJoinedInAnyOrder(t *testing.T) {
	n := newMemNet()
	a, b := newGateway(t, n, 1), newGateway(t, n, 2)
	introduce(t, a, b)
	source := rand.NewChaCha8([32]byte{1})
	random, into := rand.New(source), make([]byte, MaxProbe)
	for range 100 {
		fits := longPacket + random.IntN(400)
		a.SetFragmentSize(b.own.ID, fits)
		packet := make([]byte, fits+1+random.IntN(MaxProbe-fits))
		_, _ = source.Read(packet)
		copy(packet, numbered(0))
		if whole := cut(t, n, a, b, packet[:fits]); len(whole) != 1 {
			t.Fatalf("what fits left in %d pieces", len(whole))
		}
		fragments := cut(t, n, a, b, packet)
		random.Shuffle(len(fragments), func(i, j int) { fragments[i], fragments[j] = fragments[j], fragments[i] })
		size := b.reassemble(fragments[0], into) // comes twice
		for _, p := range fragments {
			if len(p) > fits || size != 0 {
				t.Fatalf("a piece of %d bytes where %d fit, after %d were joined", len(p), fits, size)
			}
			size = b.reassemble(p, into)
		}
		if !bytes.Equal(into[:size], packet) {
			t.Fatalf("%d bytes in pieces of %d became %d others", len(packet), fits, size)
		}
	}
}

// Whoever knows the mesh can make pieces. Nothing but a packet for WireGuard to judge comes of them.
func FuzzJoin(f *testing.F) {
	for _, seed := range []string{"\x00\x04\x00\x01\x04\x00\x00\x00", "\x00\x04\x00\x01\x80\x01ab", "\xff\xff\x00\x02x", "\x00\x01\x00\x00x", "\x00\xff\xfe\xffx", "\x00\x08\x01\x02too long", ""} {
		f.Add([]byte("its name" + seed))
	}
	g := newGateway(f, newMemNet(), 1)
	f.Fuzz(func(t *testing.T, rest []byte) {
		fragment, into := append(make([]byte, headerLen), rest...), make([]byte, 2000)
		writeHeader(fragment, typeFragment)
		if g.reassemble(fragment, into) != 0 {
			t.Error("a piece without the tag of the mesh was taken")
		}
		g.tags.put(fragment[:min(len(fragment), fragmentAt)])
		if n := g.reassemble(fragment, into); n > 0 && !isWireGuard(into[:n]) {
			t.Errorf("%x came of it", into[:n])
		}
	})
}
