package apiproxy

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"slices"
	"time"
)

// Status is the report that the proxy writes to its status socket.
type Status struct {
	Version     int              `json:"version"` // of this format; always 1
	Listen      []netip.AddrPort `json:"listen"`
	CA          bool             `json:"ca"` // whether certificates are verified
	Upstreams   []UpstreamStatus `json:"upstreams"`
	Connections int              `json:"connections"` // open at present
	Accepted    int64            `json:"accepted"`    // connections that were admitted since the start
	Refused     int64            `json:"refused"`     // connections that exceeded a limit since the start
	Failed      int64            `json:"failed"`      // connections that reached no server since the start
	// Faults are the reasons why the current configuration file is not in use, or only in part.
	Faults []string `json:"faults,omitempty"`
}

// UpstreamStatus is the state of one server. Status lists the servers in the order in which new connections try them.
type UpstreamStatus struct {
	Upstream
	State       State     `json:"state"`
	Since       time.Time `json:"since"` // when State last changed
	RTTMicros   int64     `json:"rttMicros,omitempty"`
	Connections int       `json:"connections"` // open at present
	Total       int64     `json:"total"`       // connections of clients so far
	Failed      int64     `json:"failed"`      // dials for clients that failed so far
	Error       string    `json:"error,omitempty"`
}

// maxStatus is the number of bytes that ReadStatus reads at most. It is enough for 64 servers with long errors.
const maxStatus = 256 << 10

// ReadStatus asks the proxy behind a status socket.
func ReadStatus(ctx context.Context, path string) (Status, error) {
	var d net.Dialer
	c, err := d.DialContext(ctx, "unix", path)
	if err != nil {
		return Status{}, fmt.Errorf("read status of the proxy: %w", err)
	}
	defer c.Close()
	stop := context.AfterFunc(ctx, func() { _ = c.Close() })
	defer stop()
	b, err := io.ReadAll(io.LimitReader(c, maxStatus))
	if err != nil {
		return Status{}, fmt.Errorf("read status of the proxy: %w", errors.Join(err, ctx.Err()))
	}
	return ParseStatus(b)
}

// ParseStatus reads what the status socket wrote.
func ParseStatus(b []byte) (Status, error) {
	var s Status
	if err := json.Unmarshal(b, &s); err != nil {
		return Status{}, fmt.Errorf("read status of the proxy: %w", err)
	}
	if s.Version != 1 {
		return Status{}, fmt.Errorf("read status of the proxy: version %d: want 1", s.Version)
	}
	return s, nil
}

// status returns a snapshot of the proxy's state.
func (p *proxy) status() Status {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := Status{
		Version: 1, CA: p.roots.Load() != nil, Connections: len(p.clients),
		Accepted: p.accepted.Load(), Refused: p.refused.Load(), Failed: p.failed.Load(),
	}
	for a := range p.listeners {
		s.Listen = append(s.Listen, a)
	}
	slices.SortFunc(s.Listen, netip.AddrPort.Compare)
	for _, u := range *p.order.Load() {
		v := UpstreamStatus{
			Upstream: u.Upstream, State: u.state, Since: u.since, RTTMicros: u.smoothedRTT.Microseconds(),
			Connections: len(u.sessions), Total: u.total, Failed: u.failed,
		}
		if u.err != nil {
			v.Error = u.err.Error()
		}
		s.Upstreams = append(s.Upstreams, v)
	}
	for _, err := range []error{p.configErr, p.listenErr} {
		if err != nil {
			s.Faults = append(s.Faults, err.Error())
		}
	}
	return s
}

// listenStatus opens the status socket, for root and the proxy's user only. It replaces a socket that a killed proxy has
// left behind. It returns nil if no socket is configured.
func (p *proxy) listenStatus() (net.Listener, error) {
	path := p.config.Status
	if path == "" {
		return nil, nil
	}
	if info, err := os.Lstat(path); err == nil && info.Mode().Type() == fs.ModeSocket {
		if err := os.Remove(path); err != nil {
			return nil, fmt.Errorf("open status socket: %w", err)
		}
	}
	l, err := net.Listen("unix", path)
	if err != nil {
		return nil, fmt.Errorf("open status socket: %w", err)
	}
	if err := os.Chmod(path, 0o600); err != nil {
		_ = l.Close()
		return nil, fmt.Errorf("open status socket: %w", err)
	}
	return l, nil
}

// serveStatus writes the status to one client after another, until the listener is closed.
func (p *proxy) serveStatus(l net.Listener) {
	for {
		c, err := l.Accept()
		if err != nil {
			return
		}
		b := indented(p.status())
		_ = c.SetDeadline(time.Now().Add(time.Second)) // a client that does not read must not block the others
		if _, err := c.Write(b); err != nil {
			p.log.Debug("status not read", "err", err)
		}
		_ = c.Close()
	}
}

// notify tells systemd that clients can connect, as sd_notify(3) does. It does nothing if socket is empty. It ignores
// errors, because systemd notices a missing notification by itself.
func notify(socket string) {
	if socket == "" {
		return
	}
	c, err := net.Dial("unixgram", socket) // a leading @ means an abstract socket here, too
	if err != nil {
		return
	}
	defer c.Close()
	_, _ = c.Write([]byte("READY=1"))
}
