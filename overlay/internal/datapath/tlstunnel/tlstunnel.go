// Package tlstunnel tunnels datagrams through TLS connections, as the fallback for sites that block
// outbound UDP.
//
// The datagrams are already encrypted end to end, and their receiver authenticates them like those
// that arrive over UDP. TLS is used only because firewalls expect it on such a port; no security
// depends on it. Each datagram is framed by two bytes of length.
//
// A gateway is a member of the mesh. A client gateway dials a server, which is a gateway with a public TLS port, usually
// a relay that forwards datagrams between other gateways. Once a connection is open, both ends send on it. A path
// (via.Path) is the handle by which callers name a connection. Datagrams have a class (udp.Class): control datagrams,
// such as handshakes and probes, overtake data.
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
	// MaxDatagram is the length of the longest datagram that a tunnel carries, in bytes.
	MaxDatagram = 1<<16 - 1

	// maxServers limits the servers that a Pool remembers, because a relay may keep announcing new addresses. A full
	// Pool.servers becomes Pool.older, and the servers of the previous Pool.older are forgotten. A caller that still needs
	// a forgotten server calls To again.
	maxServers = 4096

	// greetTime is how long a new client may take to send the first datagram of the mesh.
	greetTime = 10 * time.Second
	// idleTime is how long a connection may receive nothing: several times the longest pause between probes.
	idleTime = 5 * time.Minute
	// dialTime bounds a direct TCP handshake and the TLS handshake, and redialPause is the pause after a failure.
	dialTime    = 8 * time.Second
	redialPause = time.Second
)

// Config is what a Pool is made from.
type Config struct {
	// Receive takes an incoming datagram, which is valid during the call only. from is the path on which Send can
	// reply. Receive may block, and is called by several goroutines.
	Receive func(b []byte, from via.Path)
	// IsMeshDatagram reports whether a datagram shows that its sender knows the mesh. An accepted connection delivers nothing
	// before such a datagram, and ends if none arrives in time. If IsMeshDatagram is nil, every datagram qualifies.
	IsMeshDatagram func(b []byte) bool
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
	proxyTurn        chan struct{} // capacity 1; lets one request at a time try the proxy's credentials (awaitTurn)

	mu             sync.Mutex // guards the fields below
	closed         bool
	proxy          proxyState
	servers        map[via.Path]netip.AddrPort   // the addresses to dial for the paths that To has returned
	older          map[via.Path]netip.AddrPort   // the previous generation of servers
	open           map[via.Path]*tunnel          // the connections that Send can use, dialled or accepted
	anonymous      map[netip.Addr]int            // the number of accepted connections without a known member, by clientNetwork
	anonymousTotal int                           // the sum of anonymous
	members        map[trust.GatewayID][]*tunnel // the accepted connections of each member, oldest first; see Identify
}

// New returns a Pool without any connection.
func New(cfg Config) *Pool {
	l := &Pool{
		cfg: cfg, log: cfg.Logger, proxyTurn: make(chan struct{}, 1),
		servers: make(map[via.Path]netip.AddrPort), open: make(map[via.Path]*tunnel), anonymous: make(map[netip.Addr]int),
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
	path := via.TLS(server)
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.servers) >= maxServers {
		l.older = l.servers
		l.servers = make(map[via.Path]netip.AddrPort)
	}
	l.servers[path] = server
	return path
}

// RemoteAddr is the remote address of a path; the zero value if unknown.
func (l *Pool) RemoteAddr(path via.Path) netip.AddrPort {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.open[path]; c != nil {
		return c.remote
	}
	return cmp.Or(l.servers[path], l.older[path])
}

// Send queues datagrams for a path, and returns how many it has taken and whether the path exists. If the queue for data
// is full, the caller keeps bufs[taken:]. If the queue for control datagrams is full, its oldest datagrams are dropped.
// A datagram that exceeds MaxDatagram or has no path counts as taken, and is dropped.
func (l *Pool) Send(path via.Path, bufs [][]byte, class udp.Class) (taken int, ok bool) {
	c := l.findOrDial(path)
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
func (l *Pool) Wait(path via.Path) {
	l.mu.Lock()
	c := l.open[path]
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

// findOrDial returns the connection of a path. If there is none and the path leads to a known server, findOrDial starts
// a dial, and returns a tunnel that queues datagrams meanwhile. Otherwise the result is nil.
func (l *Pool) findOrDial(path via.Path) *tunnel {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c := l.open[path]; c != nil || l.closed {
		return c
	}
	server := cmp.Or(l.servers[path], l.older[path])
	if !server.IsValid() {
		return nil
	}
	c := newTunnel(l, path, server)
	l.open[path] = c
	l.wg.Go(func() { // ends with the connection, or with Close
		err := c.dial(l.ctx)
		if err != nil && l.ctx.Err() == nil {
			l.log.Debug("no connection over TLS", "endpoint", server, "err", err)
			// The failed tunnel stays in l.open during the pause, which keeps Send from dialling again.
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
	stop := context.AfterFunc(ctx, func() { _ = listener.Close() }) // makes Accept return
	defer stop()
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
		case err != nil: // for example, too many open files
			l.log.Warn("connection not accepted", "err", err)
			time.Sleep(pause)
			pause = min(2*pause, time.Second)
			continue
		}
		pause = time.Millisecond
		l.accept(conn, cfg)
	}
}
