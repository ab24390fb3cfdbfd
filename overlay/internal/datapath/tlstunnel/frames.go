package tlstunnel

import (
	"encoding/binary"
	"fmt"
	"io"
)

const (
	// lengthSize is the size of the length before each datagram.
	lengthSize = 2
	// maxReadBuffer holds the longest datagram, and a write of maxBatch full packets.
	maxReadBuffer = max(lengthSize+MaxDatagram, maxBatch*fullPacket)
)

// frameReader splits a stream into datagrams. It collects the datagrams of several reads, so that the receiver of the
// datagrams wakes up once for a batch. It is not safe for concurrent use.
type frameReader struct {
	deliver    func(datagram []byte)
	buf        []byte // grows whenever a batch fills it
	start, end int    // of the bytes in buf that are not delivered yet
}

func newFrameReader(deliver func(datagram []byte)) *frameReader {
	return &frameReader{deliver: deliver, buf: make([]byte, maxRecord)}
}

// readAll reads until stream fails. It delivers datagrams by itself only when the buffer is full, and at the end. So the
// stream must call flush before it waits for data, which ends a batch.
func (r *frameReader) readAll(stream io.Reader) error {
	for {
		r.makeRoom()
		n, err := stream.Read(r.buf[r.end:])
		r.end += n
		if err == nil {
			continue
		}
		r.flush()
		if r.start < r.end {
			return fmt.Errorf("datagram cut short: %w", err)
		}
		return err
	}
}

// makeRoom moves the undelivered bytes to the start of the buffer, and leaves room for at least one more byte.
func (r *frameReader) makeRoom() {
	old := r.buf
	if r.end-r.start == len(old) { // The buffer is full, so deliver the batch, and allow larger batches.
		r.flush()
		if len(old) < maxReadBuffer {
			r.buf = make([]byte, min(2*len(old), maxReadBuffer))
		}
	} else if r.start == 0 {
		return
	}
	r.end = copy(r.buf, old[r.start:r.end])
	r.start = 0
}

// flush delivers the complete datagrams. It moves no bytes, so it may run during a read into the buffer.
func (r *frameReader) flush() {
	for r.end-r.start >= lengthSize {
		next := r.start + lengthSize + int(binary.BigEndian.Uint16(r.buf[r.start:]))
		if next > r.end {
			return
		}
		r.deliver(r.buf[r.start+lengthSize : next : next])
		r.start = next
	}
}
