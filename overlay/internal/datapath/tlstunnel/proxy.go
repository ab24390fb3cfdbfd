package tlstunnel

import (
	"bufio"
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"time"

	"golang.org/x/net/http/httpproxy"

	"github.com/planetmesh/planetmesh/internal/diagnostics/inputerr"
)

const (
	// proxyTime bounds the attempt through a proxy. A direct attempt begins beside it after fallbackDelay.
	proxyTime     = 30 * time.Second
	fallbackDelay = 4 * time.Second
	// maxProxyReply bounds the headers of a proxy's replies to one request, in bytes.
	maxProxyReply = 16 << 10

	// After status 407 the proxy gets no request for minRefusalPause, and then for four times as long each time, up to
	// maxRefusalPause: a directory locks the account after a few wrong passwords. That makes four in the first hour.
	minRefusalPause = time.Minute
	maxRefusalPause = time.Hour
	// turnTime is how long a request with credentials that may be wrong holds back the next one. A proxy refuses at
	// once, and is slow if the server is.
	turnTime = 500 * time.Millisecond
)

var (
	// ErrInvalidProxy says that HTTPS_PROXY cannot be used.
	ErrInvalidProxy = inputerr.ProxySetting.Errorf(
		"HTTPS_PROXY is not valid: want http://[USER:PASSWORD@]HOST:PORT, with special characters percent-encoded")

	errCredentials = inputerr.ProxySetting.Errorf(
		"status 407: want the right USER:PASSWORD in HTTPS_PROXY, and a proxy that accepts basic authentication")
	errSlowProxy = fmt.Errorf("no reply within %v", fallbackDelay)
)

// proxyState is the result of the requests to the proxy so far.
type proxyState struct {
	err      error         // of the last one
	accepted bool          // the credentials, and has not refused them since
	pause    time.Duration // after the last refusal
	retry    time.Time     // the end of pause
}

// note records the result of a request.
func (s *proxyState) note(err error, now time.Time) {
	switch {
	case err == nil:
		*s = proxyState{accepted: true}
	case now.Before(s.retry): // a concurrent request was refused
	case errors.Is(err, errCredentials):
		pause := min(max(4*s.pause, minRefusalPause), maxRefusalPause)
		*s = proxyState{err: err, pause: pause, retry: now.Add(pause)}
	default:
		s.err = err
	}
}

// ProxyFromEnvironment is a Config.Proxy that follows HTTPS_PROXY and NO_PROXY, as net/http does.
func ProxyFromEnvironment(server netip.AddrPort) (*url.URL, error) {
	env := httpproxy.FromEnvironment()
	proxy, _ := env.ProxyFunc()(&url.URL{Scheme: "https", Host: server.String()}) // fails only for the scheme http
	// httpproxy ignores a value that it cannot parse, or takes a part of the credentials for the host.
	set, _ := (&httpproxy.Config{HTTPSProxy: env.HTTPSProxy}).ProxyFunc()(&url.URL{Scheme: "https", Host: "relay.invalid"})
	if env.HTTPSProxy != "" && set == nil || proxy != nil && (proxy.Scheme != "http" || len(proxy.Path) > 1 || proxy.RawQuery+proxy.Fragment != "") {
		return nil, ErrInvalidProxy
	}
	return proxy, nil
}

// ProxyError says why the last connection through a proxy failed; nil if it did not. It has no credentials.
func (l *Pool) ProxyError() error { return l.proxyResult().err }

func (l *Pool) proxyResult() proxyState {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.proxy
}

// connect opens a TCP connection to a server: through the proxy if there is one, and directly if that fails or is slow. A host may
// have a proxy for downloads that does not lead to the relay.
func (l *Pool) connect(ctx context.Context, server netip.AddrPort) (net.Conn, error) {
	proxied := func(ctx context.Context) net.Conn { return l.tryProxy(ctx, server) }
	return dialWithFallback(ctx, proxied, func(ctx context.Context) (net.Conn, error) {
		return (&net.Dialer{Timeout: dialTime}).DialContext(ctx, "tcp", server.String())
	})
}

// dialWithFallback returns the first connection of two attempts. direct begins when proxied has returned nil, or after fallbackDelay.
func dialWithFallback(ctx context.Context, proxied func(context.Context) net.Conn, direct func(context.Context) (net.Conn, error)) (net.Conn, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var tunnel net.Conn
	done := make(chan struct{})
	go func() { // ends with ctx at the latest
		defer close(done)
		tunnel = proxied(ctx)
		if tunnel != nil {
			cancel(nil)
		}
	}()
	select {
	case <-done:
		if tunnel != nil {
			return tunnel, nil
		}
	case <-time.After(fallbackDelay):
	}
	conn, err := direct(ctx)
	if err == nil {
		cancel(errSlowProxy)
	}
	<-done
	if tunnel == nil {
		return conn, err
	}
	if err == nil {
		_ = conn.Close() // unused
	}
	return tunnel, nil
}

// tryProxy returns a connection through the proxy, or nil. ProxyError then has the cause.
func (l *Pool) tryProxy(ctx context.Context, server netip.AddrPort) (conn net.Conn) {
	if l.cfg.Proxy == nil {
		return nil
	}
	proxy, err := l.cfg.Proxy(server)
	if proxy == nil && err == nil {
		return nil
	}
	if proxy != nil {
		if proxy.User != nil && !l.proxyResult().accepted {
			defer l.awaitTurn(ctx)()
		}
		if ctx.Err() != nil || time.Now().Before(l.proxyResult().retry) {
			return nil
		}
		explain := func(err error) error {
			return fmt.Errorf("HTTP proxy %s does not connect to %v: %w", proxy.Host, server, err)
		}
		noted := make(chan struct{})
		slow := time.AfterFunc(fallbackDelay, func() { // a join may end before proxyTime, and must name the proxy
			l.noteProxy(explain(errSlowProxy))
			close(noted)
		})
		conn, err = throughProxy(ctx, proxy, server)
		if !slow.Stop() {
			<-noted
		}
		if err != nil {
			err = explain(cmp.Or(context.Cause(ctx), err))
		}
	}
	l.noteProxy(err)
	return conn
}

func (l *Pool) noteProxy(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.proxy.note(err, time.Now())
}

// awaitTurn keeps the connections to several servers from sending a wrong password once each. The turn ends with
// done, or after turnTime.
func (l *Pool) awaitTurn(ctx context.Context) (done func()) {
	select {
	case l.proxyTurn <- struct{}{}:
	case <-ctx.Done():
		return func() {}
	}
	late := time.AfterFunc(turnTime, func() { <-l.proxyTurn })
	return func() {
		if late.Stop() {
			<-l.proxyTurn
		}
	}
}

// throughProxy opens a tunnel with CONNECT (RFC 9110, section 9.3.6) and basic authentication (RFC 7617).
func throughProxy(ctx context.Context, proxy *url.URL, server netip.AddrPort) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, proxyTime)
	defer cancel()
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(proxy.Hostname(), cmp.Or(proxy.Port(), "80")))
	if err != nil {
		return nil, err
	}
	keep := context.AfterFunc(ctx, func() { _ = conn.Close() }) // also at a return with an error
	request := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: server.String()}, Host: server.String(), Header: http.Header{}}
	if proxy.User != nil {
		password, _ := proxy.User.Password()
		request.Header.Set("Proxy-Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(proxy.User.Username()+":"+password)))
	}
	if err := request.Write(conn); err != nil {
		return nil, err
	}
	status, err := readFinalStatus(conn, request)
	switch {
	case err != nil:
		return nil, cmp.Or(ctx.Err(), err)
	case status == http.StatusProxyAuthRequired:
		return nil, errCredentials
	case status/100 != 2:
		return nil, fmt.Errorf("status %d %s: want a proxy that allows CONNECT to that address and port, and a relay with relayTLS there",
			status, http.StatusText(status))
	case !keep():
		return nil, ctx.Err()
	}
	return conn, nil
}

// readFinalStatus skips informational responses (RFC 9110, section 15.2). Nothing follows the last header until the client
// has begun its handshake, so the buffer keeps no data.
func readFinalStatus(conn io.Reader, request *http.Request) (int, error) {
	replies := bufio.NewReader(io.LimitReader(conn, maxProxyReply))
	for {
		reply, err := http.ReadResponse(replies, request) // the body is the tunnel
		if err != nil {
			return 0, err
		}
		if reply.StatusCode/100 != 1 || reply.StatusCode == http.StatusSwitchingProtocols {
			return reply.StatusCode, nil
		}
	}
}
