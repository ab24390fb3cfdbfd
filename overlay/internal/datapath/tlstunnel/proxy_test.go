package tlstunnel

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// newProxy tunnels to one server for the user "site" with the password "p@ss", and counts the tunnels.
func newProxy(t *testing.T, server netip.AddrPort, tunnels *atomic.Int32) string {
	t.Helper()
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Proxy-Authorization") != "Basic c2l0ZTpwQHNz" {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		if r.Method != http.MethodConnect || r.RequestURI != server.String() {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		far, err := new(net.Dialer).DialContext(r.Context(), "tcp", server.String())
		if err != nil {
			t.Error(err)
			return
		}
		defer far.Close()
		near, _, _ := http.NewResponseController(w).Hijack()
		defer near.Close()
		tunnels.Add(1)
		fmt.Fprint(near, "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 Connection established\r\n\r\n")
		go func() { _, _ = io.Copy(near, far) }() // ends with far
		_, _ = io.Copy(far, near)
	}))
	t.Cleanup(proxy.Close)
	return proxy.Listener.Addr().String()
}

func TestProxyComesFirstAndItsRefusalIsReported(t *testing.T) {
	for name, row := range map[string]struct {
		user    *url.Userinfo
		allowed bool
		want    string // in the error
	}{
		"allowed":        {url.UserPassword("site", "p@ss"), true, ""},
		"wrong password": {url.UserPassword("site", "p@st"), true, "status 407"},
		"no password":    {nil, true, "status 407"},
		"forbidden":      {url.UserPassword("site", "p@ss"), false, "status 403 Forbidden"},
	} {
		t.Run(name, func(t *testing.T) {
			server, client := newEnd(t, nil), newEnd(t, nil)
			at, _ := server.listen(t, "127.0.0.1:0")
			var tunnels atomic.Int32
			var allowed netip.AddrPort
			if row.allowed {
				allowed = at
			}
			proxy := &url.URL{Scheme: "http", User: row.user, Host: newProxy(t, allowed, &tunnels)}
			client.cfg.Proxy = func(netip.AddrPort) (*url.URL, error) { return proxy, nil }
			client.send(client.To(at), [][]byte{[]byte("hello")})
			testwait.True(t, "the datagram", func() bool { return len(server.received()) == 1 })
			err := client.ProxyError()
			if works := row.want == ""; works != (err == nil) || works != (tunnels.Load() == 1) {
				t.Fatalf("%d tunnels, error %v", tunnels.Load(), err)
			}
			if err != nil && (!strings.Contains(err.Error(), row.want) || strings.Contains(err.Error(), "p@s")) {
				t.Errorf("got %q, want %q and no password", err, row.want)
			}
		})
	}
}

func TestProxyFromEnvironment(t *testing.T) {
	const invalid = "invalid"
	t.Setenv("https_proxy", "")
	t.Setenv("no_proxy", "")
	for _, row := range []struct{ proxy, except, want string }{
		{"", "", ""},
		{"http://site:secret@proxy.example:3128/", "", "proxy.example:3128"},
		{"proxy.example:3128", "", "proxy.example:3128"},
		{"proxy.example:3128", "203.0.113.0/24", ""},
		{"socks5://site:secret@proxy.example:1080", "", invalid},
		{"http://site:secret%@proxy.example:3128", "", invalid},
		{"http://site:1/secret@proxy.example:3128", "", invalid},
		{"http://site:secret#1@proxy.example:3128", "", invalid},
	} {
		t.Setenv("HTTPS_PROXY", row.proxy)
		t.Setenv("NO_PROXY", row.except)
		got := ""
		switch proxy, err := ProxyFromEnvironment(netip.MustParseAddrPort("203.0.113.1:443")); {
		case err != nil && !strings.Contains(err.Error(), "secret"):
			got = invalid
		case proxy != nil:
			got = proxy.Host
		}
		if got != row.want {
			t.Errorf("%+v: got %q", row, got)
		}
	}
}

// A directory locks an account after a few wrong passwords.
func TestProxyGetsNoFurtherRequestAfterItRefusedThePassword(t *testing.T) {
	var requests atomic.Int32
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusProxyAuthRequired)
	}))
	defer proxy.Close()
	server, client := newEnd(t, nil), newEnd(t, nil)
	at, _ := server.listen(t, "127.0.0.1:0")
	client.cfg.Proxy = func(netip.AddrPort) (*url.URL, error) {
		return &url.URL{Scheme: "http", User: url.UserPassword("site", "p@st"), Host: proxy.Listener.Addr().String()}, nil
	}
	for range 5 {
		conn, err := client.connect(t.Context(), at) // directly
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.Close()
	}
	if err := client.ProxyError(); requests.Load() != 1 || err == nil || !strings.Contains(err.Error(), "status 407") {
		t.Errorf("%d requests and the error %v, want one request and its status", requests.Load(), err)
	}
}

func TestPauseAfterARefusedPasswordGrowsAndEndsWithASuccess(t *testing.T) {
	var s proxyState
	now := time.Now()
	for _, minutes := range []time.Duration{1, 4, 16, 60, 60} {
		s.note(errCredentials, now)
		s.note(errCredentials, now) // of a concurrent request
		if got := s.retry.Sub(now); got != minutes*time.Minute {
			t.Errorf("pause of %v, want %v", got, minutes*time.Minute)
		}
		now = s.retry
	}
	if s.note(nil, now); s != (proxyState{accepted: true}) {
		t.Errorf("after a success: %+v", s)
	}
}

func TestSlowProxyIsUsedUnlessADirectConnectionSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tunnel, direct := net.Pipe()
		after := func(ctx context.Context, delay time.Duration, conn net.Conn) net.Conn {
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(delay): // virtual
				return conn
			}
		}
		proxied := func(ctx context.Context) net.Conn { return after(ctx, 3*fallbackDelay, tunnel) }
		for name, row := range map[string]struct {
			delay        time.Duration
			result, want net.Conn
		}{
			"rejected": {0, nil, tunnel},
			"dropped":  {time.Hour, nil, tunnel},
			"open":     {0, direct, direct},
		} {
			got, err := dialWithFallback(t.Context(), proxied, func(ctx context.Context) (net.Conn, error) {
				if conn := after(ctx, row.delay, row.result); conn != nil {
					return conn, nil
				}
				return nil, net.ErrClosed
			})
			if got != row.want || err != nil {
				t.Errorf("%s: got another connection, or the error %v", name, err)
			}
		}
	})
}
