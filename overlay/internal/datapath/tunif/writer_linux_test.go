package tunif

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"syscall"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

// picky stands for a kernel that refuses some joined packets with EINVAL.
type picky struct {
	syscall.RawConn
	j       *Writer
	refuses func(*groPacket) bool
	took    int
	alone   [][]byte
}

func (k *picky) Write(func(uintptr) bool) error {
	w := &k.j.packet
	if k.j.errno = 0; len(w.pieces) > 2 && k.refuses(w) {
		k.j.errno = unix.EINVAL
	} else {
		k.took += len(w.pieces) - 1
		if len(w.pieces) == 2 {
			k.alone = append(k.alone, slices.Clone(unsafe.Slice(w.pieces[1].Base, w.pieces[1].Len)))
		}
	}
	return nil
}

func TestWhatTheKernelRefusesJoinedArrivesSingly(t *testing.T) {
	for name, c := range map[string]struct {
		flow    flow
		refuses func(*groPacket) bool
	}{
		"UDP_MAX_SEGMENTS is 64": {
			flow{segment: 100, payload: 100 * 100},
			func(w *groPacket) bool { return !w.isTCP() && len(w.pieces)-1 > 64 },
		},
		"Linux 6.6.44, a short last segment": {
			flow{tcp: true, segment: 1368, payload: 10*1368 + 10},
			func(w *groPacket) bool { return (w.length-w.headersLen)%w.segment != 0 },
		},
	} {
		j := &Writer{groUDP: true, dropped: new(atomic.Uint64), singly: new(atomic.Uint64)}
		k := &picky{j: j, refuses: c.refuses}
		j.raw = k
		parts := cutAll(c.flow.frame(rand.New(rand.NewPCG(1, 2))), maxBatch)
		before := slices.Concat(parts...)
		if _, _ = j.Write(parts, 0); k.took != len(parts) {
			t.Errorf("%s: %d of %d packets arrived", name, k.took, len(parts))
		}
		if !bytes.Equal(slices.Concat(parts...), before) {
			t.Errorf("%s: Write has changed the packets", name)
		}
	}
}

func TestPacketsWrittenSinglyAreUnchanged(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for _, f := range flows(r) {
		for _, off := range []bool{false, true} {
			j := &Writer{groUDP: true, groOff: off, dropped: new(atomic.Uint64), singly: new(atomic.Uint64)}
			k := &picky{j: j, refuses: func(*groPacket) bool { return true }}
			j.raw = k
			frame := f.frame(r)
			want := cutAll(slices.Clone(frame), maxBatch)
			if _, err := j.Write(cutAll(frame, maxBatch), 0); err != nil || !slices.EqualFunc(k.alone, want, bytes.Equal) {
				t.Fatalf("%+v: %d of %d packets were written, or some differ: %v", f, len(k.alone), len(want), err)
			}
			if refused := j.singly.Load() > 0; refused != (!off && len(want) > 1) || j.dropped.Load() > 0 {
				t.Errorf("%+v, off %t: refused %t, %d drops", f, off, refused, j.dropped.Load())
			}
		}
	}
}
