// Package tlstunnel tunnels datagrams through TLS connections, as the fallback for sites that block
// outbound UDP.
//
// The datagrams are already encrypted end to end, and their receiver authenticates them like those
// that arrive over UDP. TLS is used only because firewalls expect it on such a port; no security
// depends on it. Each datagram is framed by two bytes of length.
package tlstunnel

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"net/url"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

const (
	// MaxDatagram is the longest that is carried, in bytes.
	MaxDatagram = 1<<16 - 1

	// maxServers is how many remote ends are remembered at least, and half as many as at most: a relay
	// may announce ever new ones. A caller that still needs one names it again.
	maxServers = 4096

	// greetTime is how long a new client may take to send the first datagram of the mesh.
	greetTime = 10 * time.Second
	// idleTime is how long a connection may bring nothing: several times the longest pause
	// between probes.
	idleTime = 5 * time.Minute
	// dialTime bounds a direct TCP handshake and the TLS handshake, and redialPause is the pause after a failure.
	dialTime    = 8 * time.Second
	redialPause = time.Second
)

// Config is what a Pool is made from.
type Config struct {
	// Receive takes an incoming datagram, which is valid during the call only. from is the return
	// path: see package via. It may block, and is called by several goroutines.
	Receive func(b []byte, from via.Path)
	// Ours reports whether a datagram shows that its sender knows the mesh. Connections of
	// others end unless they begin with one; nil: all do.
	Ours func(b []byte) bool
	// Proxy returns the HTTP proxy for a server, or nil for none. It may be nil.
	Proxy func(server netip.AddrPort) (*url.URL, error)
	// Logger may be nil for silence.
	Logger *slog.Logger
}

// Pool holds the connections of one gateway. Make one with New. All methods are safe for
// concurrent use.
type Pool struct {
	cfg  Config
	log  *slog.Logger
	ctx  context.Context // ends with Close
	stop context.CancelFunc
	wg   sync.WaitGroup

	dropped, refused atomic.Uint64
	proxyTurn        chan struct{} // capacity 1: see awaitTurn

	mu       sync.Mutex // guards the fields below
	closed   bool
	proxy    proxyState
	servers  map[via.Path]netip.AddrPort   // the remote ends to dial, by path
	older    map[via.Path]netip.AddrPort   // servers, when that was full last
	open     map[via.Path]*tunnel          // by path
	accepted map[netip.Addr]int            // anonymous connections, by client network
	total    int                           // of accepted
	members  map[trust.GatewayID][]*tunnel // oldest first
}

// New makes Pool without any connection.
func New(cfg Config) *Pool {
	l := &Pool{
		cfg: cfg, log: cfg.Logger, proxyTurn: make(chan struct{}, 1),
		servers: make(map[via.Path]netip.AddrPort), open: make(map[via.Path]*tunnel), accepted: make(map[netip.Addr]int),
		members: make(map[trust.GatewayID][]*tunnel),
	}
	if l.log == nil {
		l.log = slog.New(slog.DiscardHandler)
	}
	l.ctx, l.stop = context.WithCancel(context.Background())
	return l
}

// Close ends all connections. Idempotent.
func (l *Pool) Close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.stop()
	l.wg.Wait()
}

// To returns the path to a server. The connection is dialled when something is sent.
func (l *Pool) To(server netip.AddrPort) via.Path {
	server = netip.AddrPortFrom(server.Addr().Unmap(), server.Port())
	way := via.TLS(server)
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.servers) >= maxServers {
		l.older, l.servers = l.servers, make(map[via.Path]netip.AddrPort)
	}
	l.servers[way] = server
	return way
}

// End is the remote address of a path; the zero value if unknown.
func (l *Pool) End(way via.Path) netip.AddrPort {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.open[way]; c != nil {
		return c.end
	}
	return cmp.Or(l.servers[way], l.older[way])
}

// Send sends datagrams as a socket does, and returns how many it has taken and whether the path exists. A full queue
// leaves the rest of the data to the caller, and drops the oldest control datagrams.
func (l *Pool) Send(way via.Path, bufs [][]byte, class udp.Class) (taken int, ok bool) {
	c := l.find(way)
	if c == nil {
		return len(bufs), false
	}
	for i, b := range bufs {
		if len(b) <= MaxDatagram && !c.push(b, class) {
			return i, true
		}
	}
	return len(bufs), true
}

// Wait returns when a connection has room for data again, and after 10 ms at the latest.
func (l *Pool) Wait(way via.Path) {
	l.mu.Lock()
	c := l.open[way]
	l.mu.Unlock()
	for late := time.After(roomWait); c != nil && !c.hasRoom(); {
		select {
		case <-c.room:
		case <-late:
			return
		}
	}
}

// Dropped is how many datagrams found the queue of their connection full.
func (l *Pool) Dropped() uint64 { return l.dropped.Load() }

// find returns the connection of a path, and dials it if this side is the client.
func (l *Pool) find(way via.Path) *tunnel {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.open[way]; c != nil || l.closed {
		return c
	}
	server := cmp.Or(l.servers[way], l.older[way])
	if !server.IsValid() {
		return nil
	}
	c := newTunnel(l, way, server)
	l.open[way] = c
	l.wg.Go(func() { // ends with the connection, or with Close
		err := c.dial(l.ctx)
		if err != nil && l.ctx.Err() == nil {
			l.log.Debug("no connection over TLS", "endpoint", server, "err", err)
			select {
			case <-l.ctx.Done():
			case <-time.After(redialPause):
			}
		}
		l.forget(c)
	})
	return c
}

func (l *Pool) forget(c *tunnel) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.open[c.path] == c {
		delete(l.open, c.path)
	}
}

// Serve accepts connections until ctx ends, and closes the listener.
func (l *Pool) Serve(ctx context.Context, listener net.Listener) error {
	defer context.AfterFunc(ctx, func() { _ = listener.Close() })() // Accept reports it
	defer func() { _ = listener.Close() }()
	cfg, err := serverConfig()
	if err != nil {
		return err
	}
	for pause := time.Millisecond; ; {
		conn, err := listener.Accept()
		switch {
		case ctx.Err() != nil || l.ctx.Err() != nil:
			if err == nil {
				_ = conn.Close()
			}
			return nil
		case errors.Is(err, net.ErrClosed):
			return err
		case err != nil: // as too many open files
			l.log.Warn("connection not accepted", "err", err)
			time.Sleep(pause)
			pause = min(2*pause, time.Second)
			continue
		}
		pause = time.Millisecond
		l.take(conn, cfg)
	}
}
