package testwait

import (
	"io"
	"net"
	"time"
)

// Progress returns a reader of conn for a large transfer. Both directions of conn fail once nothing has arrived for
// Deadline, however long the whole transfer takes.
func Progress(conn net.Conn) io.Reader { return progress{conn} }

type progress struct{ net.Conn }

func (p progress) Read(b []byte) (int, error) {
	if err := p.SetDeadline(time.Now().Add(Deadline)); err != nil {
		return 0, err
	}
	return p.Conn.Read(b)
}
