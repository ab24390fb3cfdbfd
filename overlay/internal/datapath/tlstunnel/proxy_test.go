package tlstunnel

import (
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

	"github.com/planetmesh/planetmesh/internal/testwait"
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
		fmt.Fprint(near, "HTTP/1.1 200 Connection established\r\n\r\n")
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
