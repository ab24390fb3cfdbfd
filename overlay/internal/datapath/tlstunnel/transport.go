package tlstunnel

import (
	"errors"
	"io"
	"net"
	"sync"
)

// socket reads and writes a TCP connection.
type socket interface {
	io.Writer
	// read is io.Reader.Read, and calls beforeWait if it may have to wait.
	read(b []byte, beforeWait func()) (int, error)
	// limitUnsent sets how many unsent bytes the kernel takes.
	limitUnsent(bytes int)
}

// portableSocket keeps the defaults of the system.
type portableSocket struct{ net.Conn }

func (s portableSocket) read(b []byte, beforeWait func()) (int, error) {
	beforeWait()
	return s.Read(b)
}

func (portableSocket) limitUnsent(int) {}

// transport is the TCP connection below TLS. Package tls reads and writes one record at a time, but a batch of datagrams
// has several records. So transport collects the records of a write (cork), and tells the reader when no further
// record is waiting (beforeWait).
type transport struct {
	net.Conn
	socket     socket
	beforeWait func() // set and called by the goroutine that reads

	mu      sync.Mutex // guards the fields below, and orders the writes: package tls also writes while it reads
	corked  bool
	records []byte // written while corked
}

func newTransport(conn net.Conn) *transport {
	return &transport{Conn: conn, socket: newSocket(conn), beforeWait: func() {}}
}

func (t *transport) Read(b []byte) (int, error) { return t.socket.read(b, t.beforeWait) }

func (t *transport) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.corked {
		return t.socket.Write(b)
	}
	t.records = append(t.records, b...)
	return len(b), nil
}

// cork holds back all writes until uncork, like TCP_CORK.
func (t *transport) cork() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.corked = true
}

// uncork sends the records that were held back, in one write.
func (t *transport) uncork() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	_, err := t.socket.Write(t.records)
	t.records = t.records[:0]
	t.corked = false
	return err
}

// batchWriter passes all TLS records of a Write to the kernel together.
type batchWriter struct {
	tls io.Writer
	tcp *transport // below tls
}

func (w batchWriter) Write(b []byte) (int, error) {
	if len(b) <= maxRecord {
		return w.tls.Write(b)
	}
	w.tcp.cork()
	n, err := w.tls.Write(b)
	return n, errors.Join(err, w.tcp.uncork())
}
