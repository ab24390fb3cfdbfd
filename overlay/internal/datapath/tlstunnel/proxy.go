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

// A site may allow outbound TLS only through an HTTP proxy. A dial therefore tries the proxy first, and connects directly
// if the proxy fails or is slow. Wrong credentials must not lock the user's account. So only one request at a time tries
// credentials that the proxy has not accepted yet, and a refusal starts a pause.

const (
	// proxyTime bounds the attempt through a proxy. A direct attempt begins beside it after fallbackDelay.
	proxyTime     = 30 * time.Second
	fallbackDelay = 4 * time.Second
	// maxProxyReply bounds the headers of a proxy's replies to one request, in bytes.
	maxProxyReply = 16 << 10

	// After status 407, the proxy gets no request for minRefusalPause. Each further refusal makes the pause four times as
	// long, up to maxRefusalPause. A directory service locks the account after a few wrong passwords, and this allows four
	// attempts in the first hour.
	minRefusalPause = time.Minute
	maxRefusalPause = time.Hour
	// turnTime is how long a request with credentials that may be wrong holds back the next request. A proxy refuses
	// credentials at once, so a slower reply is due to the server.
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
	err      error         // the error of the last request
	accepted bool          // the proxy has accepted the credentials, and has not refused them since
	pause    time.Duration // the pause after the last refusal of the credentials
	retry    time.Time     // the end of that pause
}

// note records the result of a request.
func (s *proxyState) note(err error, now time.Time) {
	switch {
	case err == nil:
		*s = proxyState{accepted: true}
	case now.Before(s.retry): // A concurrent request was refused and has started a pause. Its error and its pause stay.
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
	// httpproxy returns no proxy both for a value that it cannot parse and for a server in NO_PROXY. A second lookup
	// without NO_PROXY tells the two cases apart.
	parsed, _ := (&httpproxy.Config{HTTPSProxy: env.HTTPSProxy}).ProxyFunc()(&url.URL{Scheme: "https", Host: "relay.invalid"})
	if env.HTTPSProxy != "" && parsed == nil {
		return nil, ErrInvalidProxy
	}
	// If the credentials have a "/", "?" or "#" that is not percent-encoded, httpproxy may take a part of them for the
	// host. The rest then shows as a path, query or fragment.
	if proxy != nil && (proxy.Scheme != "http" || len(proxy.Path) > 1 || proxy.RawQuery+proxy.Fragment != "") {
		return nil, ErrInvalidProxy
	}
	return proxy, nil
}

// ProxyError says why the last connection through a proxy failed, or is nil. The error contains no credentials.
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

// dialWithFallback races two attempts, and returns the first connection. proxied starts at once. direct starts when
// proxied has returned nil, or after fallbackDelay. If both succeed, the connection through the proxy wins.
func dialWithFallback(ctx context.Context, proxied func(context.Context) net.Conn, direct func(context.Context) (net.Conn, error)) (net.Conn, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var tunnel net.Conn
	done := make(chan struct{})
	go func() { // ends with ctx at the latest
		defer close(done)
		tunnel = proxied(ctx)
		if tunnel != nil {
			cancel(nil) // This ends the direct attempt.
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
		cancel(errSlowProxy) // This ends the attempt through the proxy, which reports the cause as its error.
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

// tryProxy returns a connection through the proxy. It returns nil if the server has no proxy, during the pause after a
// refusal, and after a failure, whose cause ProxyError then has.
func (l *Pool) tryProxy(ctx context.Context, server netip.AddrPort) net.Conn {
	if l.cfg.Proxy == nil {
		return nil
	}
	proxy, err := l.cfg.Proxy(server)
	if proxy == nil {
		if err != nil {
			l.noteProxy(err)
		}
		return nil
	}
	if proxy.User != nil && !l.proxyResult().accepted {
		endTurn := l.awaitTurn(ctx)
		defer endTurn()
	}
	if ctx.Err() != nil || time.Now().Before(l.proxyResult().retry) {
		return nil
	}
	explain := func(err error) error {
		return fmt.Errorf("HTTP proxy %s does not connect to %v: %w", proxy.Host, server, err)
	}
	// Record a slow proxy early. A new machine may give up joining the mesh before proxyTime, and its error must name the proxy.
	noted := make(chan struct{})
	slow := time.AfterFunc(fallbackDelay, func() {
		l.noteProxy(explain(errSlowProxy))
		close(noted)
	})
	conn, err := throughProxy(ctx, proxy, server)
	if !slow.Stop() {
		<-noted // The final result must be recorded last.
	}
	if err != nil {
		err = explain(cmp.Or(context.Cause(ctx), err))
	}
	l.noteProxy(err)
	return conn
}

func (l *Pool) noteProxy(err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.proxy.note(err, time.Now())
}

// awaitTurn lets one request at a time try the credentials, so that the connections to several servers do not each send
// a wrong password. The turn ends when the caller calls done, or after turnTime.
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
	// The connection is closed when ctx ends, and so at every return, unless cancelClose has succeeded.
	cancelClose := context.AfterFunc(ctx, func() { _ = conn.Close() })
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
	case !cancelClose():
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
