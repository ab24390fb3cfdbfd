package tunif

import (
	"bytes"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/nonblock"
)

func TestReadKeepsSegmentsBeyondTheBatchAndCountsBadPackets(t *testing.T) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	ours, kernel := os.NewFile(uintptr(fds[0]), "ours"), os.NewFile(uintptr(fds[1]), "kernel")
	defer ours.Close()
	defer kernel.Close()
	p := &Packets{dev: New(nil), yielder: nonblock.NewYielder(), buf: make([]byte, HeaderSize+maxPacket)}
	p.raw, _ = ours.SyscallConn()
	p.fillFunc = p.fill

	r := rand.New(rand.NewPCG(1, 2))
	segmented, single := flow{tcp: true, segment: 100, payload: 950}.frame(r), flow{segment: 100, payload: 10}.frame(r)
	tooLong, cutOff := flow{segment: 300, payload: 300}.frame(r), single[:HeaderSize+1]
	for _, b := range [][]byte{segmented, tooLong, cutOff, single} {
		if _, err := kernel.Write(b); err != nil {
			t.Fatal(err)
		}
	}
	want := append(cutAll(segmented, maxBatch), cutAll(single, 1)...)
	var got [][]byte
	for len(got) == 0 || len(got[len(got)-1]) != len(single)-HeaderSize {
		bufs, sizes := [][]byte{make([]byte, 200), make([]byte, 200), make([]byte, 200)}, make([]int, 3)
		n, err := p.Read(bufs, sizes)
		if err != nil {
			t.Fatal(err)
		}
		for i := range n {
			got = append(got, bufs[i][:sizes[i]])
		}
	}
	if !slices.EqualFunc(got, want, bytes.Equal) || p.Refused() != 2 {
		t.Errorf("got %d packets and %d refused, want %d unchanged and 2 refused", len(got), p.Refused(), len(want))
	}
}
