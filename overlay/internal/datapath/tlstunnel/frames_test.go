package tlstunnel

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
)

// choppedStream returns its bytes in reads of random sizes, and waits before some reads.
type choppedStream struct {
	io.Reader
	random     *rand.Rand
	beforeWait func()
}

func (s choppedStream) Read(b []byte) (int, error) {
	if s.random.IntN(20) == 0 {
		s.beforeWait()
	}
	return s.Reader.Read(b[:min(len(b), 1+s.random.IntN(maxRecord))])
}

func appendFrame(stream, datagram []byte) []byte {
	return append(binary.BigEndian.AppendUint16(stream, uint16(len(datagram))), datagram...)
}

// checkFrames checks that all complete datagrams of a stream are delivered unchanged.
func checkFrames(t *testing.T, stream []byte, seed uint64) {
	var delivered []byte
	r := newFrameReader(func(b []byte) { delivered = appendFrame(delivered, b) })
	err := r.readAll(choppedStream{bytes.NewReader(stream), rand.New(rand.NewPCG(seed, 0)), r.flush})
	rest, equal := bytes.CutPrefix(stream, delivered)
	complete := len(rest) >= lengthSize && len(rest) >= lengthSize+int(binary.BigEndian.Uint16(rest))
	if !equal || complete || !errors.Is(err, io.EOF) || len(r.buf) > maxReadBuffer {
		t.Fatalf("seed %d: %d of %d bytes are delivered, unchanged: %t; buffer of %d bytes; %v", seed, len(delivered), len(stream), equal, len(r.buf), err)
	}
}

func TestDatagramsSurviveAnySplitOfTheStream(t *testing.T) {
	source := rand.NewChaCha8([32]byte{})
	sizes := []int{0, 1, 100, 1452, 1452, 1452, maxRecord - lengthSize, MaxDatagram}
	for seed := range uint64(50) {
		var stream []byte
		for range 30 {
			datagram := make([]byte, sizes[rand.New(source).IntN(len(sizes))])
			_, _ = source.Read(datagram)
			stream = appendFrame(stream, datagram)
		}
		checkFrames(t, stream[:len(stream)-int(seed%3)], seed)
	}
}

func FuzzFrames(f *testing.F) {
	f.Add([]byte("\x00\x03one\x00\x00\xff\xffshort"), uint64(1))
	f.Fuzz(checkFrames)
}
