package proxy

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func (*fakeMesh) Destinations() core.Destinations {
	return core.Destinations{
		Domains: []string{"planet.internal", "corp.example"}, Names: []string{"bank.example", "gw-zurich", "localhost", "zurich"},
		Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.0/23"), netip.MustParsePrefix("2001:db8::/48")},
	}
}

func TestPACFileHasTheMeshAndNoForeignNames(t *testing.T) {
	at, _ := startProxy(t, newMesh(nil))
	response := must(new(http.Transport).RoundTrip(must(http.NewRequest(http.MethodGet, "http://"+at+"/proxy.pac", nil))))
	defer response.Body.Close()
	want := `{"proxy":"PROXY ` + at + `","domains":["planet.internal","corp.example"],"names":["gw-zurich","zurich"],"ipv4":[["192.168.10.0","255.255.254.0"]],` +
		`"ipv6":["2001:db8::/48"]}`
	if got := string(must(io.ReadAll(response.Body))); !strings.Contains(got, want) {
		t.Errorf("got %s\nwant the table %s", got, want)
	}
	if h := response.Header; h.Get("Content-Type") != "application/x-ns-proxy-autoconfig" || h.Get("X-Content-Type-Options") != "nosniff" {
		t.Errorf("a web page can load the file as a script: %v", h)
	}
}

func TestPACFileIsNotForWebPagesOrUsersWithoutThePassword(t *testing.T) {
	for _, c := range []struct {
		host, auth string
		code       int
		want       string
	}{
		{"localhost:1080", "", http.StatusOK, `"zurich"`},
		{"[::1]:1080", "", http.StatusOK, `"PROXY [::1]:1080"`},
		{"page.example:1080", "", http.StatusForbidden, "by address and port"},
		{"page.localhost:1080", "", http.StatusForbidden, "by address and port"},
		{"127.0.0.1:1080", "auth", http.StatusOK, `"domains":["planet.internal"],"names":[],"ipv4":[],"ipv6":[]}`},
	} {
		s := &Set{log: slog.New(slog.DiscardHandler), destinations: newMesh(nil).Destinations, auth: conf.ProxyAuth{File: c.auth}}
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/proxy.pac", nil)
		r.Host = c.host
		if s.httpHandler(t.Context(), nil, nil)(w, r); w.Code != c.code || !strings.Contains(w.Body.String(), c.want) {
			t.Errorf("%s: got %d %s, want %d %s", c.host, w.Code, w.Body, c.code, c.want)
		}
	}
}

func TestPACFileOfAHostInTheMeshIsProxied(t *testing.T) {
	at, _ := startProxy(t, newMesh(nil))
	if got := exchange(t, at, "GET http://10.0.0.1:80/proxy.pac HTTP/1.0\r\n\r\n"); strings.Contains(got, "FindProxyForURL") {
		t.Errorf("got the file of the proxy: %s", got)
	}
}
