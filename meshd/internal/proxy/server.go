package proxy

import (
	"bufio"
	"context"
	"encoding/base64"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httputil"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/netcopy"
)

const (
	// requestTimeout is the time that a client has to send its request.
	requestTimeout = 30 * time.Second
	// idleTimeout closes unused HTTP connections, as http.DefaultTransport does.
	idleTimeout = 90 * time.Second
)

// serveProxy serves SOCKS5 and HTTP on one listener. The first byte of a connection tells the protocols apart.
// HTTP connections reach an http.Server through a connQueue.
func (s *Set) serveProxy(ctx context.Context, l net.Listener, dial dialFunc) {
	httpClients := &connQueue{Listener: l, conns: make(chan net.Conn), closed: ctx.Done()}
	transport := &http.Transport{DialContext: dial, DisableCompression: true, IdleConnTimeout: idleTimeout}
	server := &http.Server{
		Handler: s.httpHandler(ctx, transport, dial), ReadHeaderTimeout: requestTimeout, IdleTimeout: idleTimeout,
		BaseContext: func(net.Listener) context.Context { return ctx },
		ErrorLog:    slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
	s.running.Go(func() {
		_ = server.Serve(httpClients) // ends with ctx
		_ = server.Close()
		transport.CloseIdleConnections()
	})
	s.accept(ctx, l, func(conn net.Conn) {
		r := bufio.NewReader(conn)
		client := bufferedConn{conn.(*net.TCPConn), r}
		defer context.AfterFunc(ctx, func() { netcopy.Reset(conn) })()
		_ = conn.SetReadDeadline(time.Now().Add(requestTimeout))
		switch first, err := r.Peek(1); {
		case err != nil || first[0] < socksVersion:
			// Close at once. A SOCKS4 client would wait for an answer, while the HTTP server would wait for the end of a line.
		case first[0] == socksVersion:
			if target, err := socksConnect(ctx, r, conn, s.auth, dial); err == nil {
				_ = conn.SetReadDeadline(time.Time{})
				netcopy.TCP(ctx, client, target)
			}
		default:
			select {
			case httpClients.conns <- client:
				return // the HTTP server owns the connection
			case <-ctx.Done():
			}
		}
		_ = conn.Close()
	})
}

// httpHandler serves CONNECT, requests for absolute http:// URLs (RFC 9112, section 3.2), and the proxy auto-configuration
// (PAC) file. It refuses all other requests, because any web page can make a browser send such a request to a loopback port.
func (s *Set) httpHandler(ctx context.Context, transport http.RoundTripper, dial dialFunc) http.HandlerFunc {
	badGateway := func(w http.ResponseWriter, _ *http.Request, err error) {
		http.Error(w, "meshd: "+err.Error(), http.StatusBadGateway)
	}
	// plain forwards the requests for http:// URLs. FlushInterval -1 passes each part of a response on at once.
	plain := &httputil.ReverseProxy{
		// ReverseProxy drops the query parameters that Go cannot parse, so Rewrite restores the original query.
		Rewrite:   func(r *httputil.ProxyRequest) { r.Out.URL.RawQuery = r.In.URL.RawQuery },
		Transport: transport, FlushInterval: -1, ErrorHandler: badGateway,
		ErrorLog: slog.NewLogLogger(s.log.Handler(), slog.LevelDebug),
	}
	return func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method == http.MethodGet && r.URL.Host == "" && r.URL.Path == pacPath:
			s.servePAC(w, r)
		case s.auth.Required() && !s.auth.Accepts(basicCredentials(r.Header.Get("Proxy-Authorization"))):
			w.Header().Set("Proxy-Authenticate", `Basic realm="meshd"`)
			http.Error(w, "meshd: this proxy needs a user name and a password", http.StatusProxyAuthRequired)
		case r.Method == http.MethodConnect:
			target, err := dial(ctx, "tcp", r.URL.Host) // not r.Context(), which ends if the client half-closes
			if err != nil {
				badGateway(w, r, err)
				return
			}
			conn, buffered, err := http.NewResponseController(w).Hijack()
			if err != nil {
				netcopy.Reset(target)
				return
			}
			_, _ = io.WriteString(conn, "HTTP/1.1 200 Connection established\r\n\r\n") // if this write fails, the copy below fails too
			// The client may have sent data right after its request. The copy reads those bytes from the HTTP server's
			// buffer, and then continues with conn. The struct hides the WriteTo method of conn, which would bypass its buffer.
			early := io.LimitReader(buffered, int64(buffered.Reader.Buffered()))
			fromClient := io.MultiReader(early, struct{ io.Reader }{conn})
			netcopy.TCP(ctx, bufferedConn{conn.(bufferedConn).TCPConn, fromClient}, target)
		case r.URL.Scheme == "http" && r.URL.Host != "":
			plain.ServeHTTP(w, r)
		default:
			http.Error(w, "meshd: this is a SOCKS5 and HTTP proxy; use it with curl --proxy", http.StatusBadRequest)
		}
	}
}

// basicCredentials returns the USER:PASSWORD of the Basic scheme (RFC 7617), or nil.
func basicCredentials(header string) []byte {
	scheme, encoded, _ := strings.Cut(header, " ")
	credentials, err := base64.StdEncoding.DecodeString(encoded)
	if err != nil || !strings.EqualFold(scheme, "Basic") {
		return nil
	}
	return credentials
}

// bufferedConn is a connection whose first bytes were already read into a buffer. reader returns those bytes and then the rest.
type bufferedConn struct {
	*net.TCPConn
	reader io.Reader
}

func (c bufferedConn) Read(b []byte) (int, error) { return c.reader.Read(b) }

// connQueue is a listener that yields the connections that are sent to it.
type connQueue struct {
	net.Listener
	conns  chan net.Conn
	closed <-chan struct{}
}

func (q *connQueue) Accept() (net.Conn, error) {
	select {
	case conn := <-q.conns:
		return conn, nil
	case <-q.closed:
		return nil, net.ErrClosed
	}
}
