package gossip

import (
	"bufio"
	"bytes"
	"net"
	"sync"
	"time"
)

// exchange is the stream of a state exchange as memberlist sees it. Reads return the state of the other end, after the
// filter has read and validated all of that state. Writes pass unchanged.
type exchange struct {
	net.Conn
	filter     *filter
	deadline   time.Time     // the latest deadline that memberlist may set
	unregister func()        // cancels the transport's callback that closes the stream
	closed     chan struct{} // closed by Close

	readOnce  sync.Once     // the first Read fills in and err
	closeOnce sync.Once     // only the first Close has an effect
	in        *bytes.Reader // the filtered state of the other end
	err       error         // why that state could not be read
}

// wrap puts the filter in front of a stream. The stream lives until end, or until the transport is closed.
// wrap need not set a deadline, because memberlist sets one before it reads or writes.
func (t *transport) wrap(c net.Conn, end time.Time) *exchange {
	e := &exchange{Conn: c, filter: t.filter, deadline: end, closed: make(chan struct{})}
	e.unregister = t.callOnClose(func() { _ = c.Close() })
	return e
}

// Read reads filtered state.
func (e *exchange) Read(p []byte) (int, error) {
	e.readOnce.Do(func() {
		var state []byte
		state, e.err = e.filter.state(bufio.NewReader(e.Conn))
		if e.err != nil {
			e.filter.count.add(dropState)
		}
		e.in = bytes.NewReader(state)
	})
	if e.err != nil {
		return 0, e.err
	}
	return e.in.Read(p)
}

// Close closes the stream. It may be called more than once.
func (e *exchange) Close() error {
	var err error
	e.closeOnce.Do(func() {
		e.unregister()
		err = e.Conn.Close()
		close(e.closed)
	})
	return err
}

// SetDeadline sets both deadlines, at latest the end of the exchange.
func (e *exchange) SetDeadline(t time.Time) error { return e.Conn.SetDeadline(e.clamp(t)) }

// SetReadDeadline sets the read deadline, at latest the end of the exchange.
func (e *exchange) SetReadDeadline(t time.Time) error { return e.Conn.SetReadDeadline(e.clamp(t)) }

// SetWriteDeadline sets the write deadline, at latest the end of the exchange.
func (e *exchange) SetWriteDeadline(t time.Time) error { return e.Conn.SetWriteDeadline(e.clamp(t)) }

func (e *exchange) clamp(t time.Time) time.Time {
	if t.IsZero() || t.After(e.deadline) {
		return e.deadline
	}
	return t
}
