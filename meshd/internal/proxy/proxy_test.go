package proxy

import (
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	socks "golang.org/x/net/proxy"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
)

// fakeMesh has hosts whose ports are loopback ports of the test.
type fakeMesh struct {
	hosts     map[string]string
	listening map[string]string // from the address in the mesh
	dialLAN   dialFunc
}

func (m *fakeMesh) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	switch to, ok := m.hosts[address]; {
	case !ok:
		return nil, fmt.Errorf("%s is not in the mesh", address)
	case to == "":
		return nil, syscall.ECONNREFUSED
	default:
		return new(net.Dialer).DialContext(ctx, network, to)
	}
}

func (m *fakeMesh) Listen(network, address string) (net.Listener, error) {
	l := must(host{}.Listen(network, "127.0.0.1:0"))
	m.listening[network+address] = l.Addr().String()
	return l, nil
}

func (m *fakeMesh) ListenPacket(network, address string) (net.PacketConn, error) {
	c := must(host{}.ListenPacket(network, "127.0.0.1:0"))
	m.listening[network+address] = c.LocalAddr().String()
	return c, nil
}

func (*fakeMesh) Addrs() []netip.Addr {
	return []netip.Addr{netip.MustParseAddr("fd00::1"), netip.MustParseAddr("10.99.0.1"), netip.MustParseAddr("192.168.20.1")}
}

func (m *fakeMesh) ProxyLAN(_ []netip.Prefix, dial dialFunc) (func(), error) {
	m.dialLAN = dial
	return func() {}, nil
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func newMesh(hosts map[string]string) *fakeMesh {
	return &fakeMesh{hosts: hosts, listening: map[string]string{}}
}

func start(t *testing.T, mesh Mesh, c conf.Proxies) {
	t.Cleanup(must(Start(mesh, c, slog.New(slog.DiscardHandler))).Close)
}

// startProxy returns the address of a SOCKS5 and HTTP proxy.
func startProxy(t *testing.T, mesh Mesh) (string, *Set) {
	ctx, stop := context.WithCancel(t.Context())
	s := &Set{log: slog.New(slog.DiscardHandler), destinations: mesh.Destinations, stop: stop}
	l := must(host{}.Listen("tcp", "127.0.0.1:0"))
	s.serveProxy(ctx, l, mesh.DialContext)
	t.Cleanup(s.Close)
	return l.Addr().String(), s
}

// echoTCP answers with all that a client sent, after its half-close.
func echoTCP(t *testing.T) string {
	l := must(host{}.Listen("tcp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
			b, _ := io.ReadAll(conn)
			_, _ = conn.Write(b)
			_ = conn.Close()
		}
	}()
	return l.Addr().String()
}

func echoUDP(t *testing.T) string {
	c := must(host{}.ListenPacket("udp", "127.0.0.1:0"))
	t.Cleanup(func() { _ = c.Close() })
	go func() {
		b := make([]byte, 100)
		for n, from, err := c.ReadFrom(b); err == nil; n, from, err = c.ReadFrom(b) {
			_, _ = c.WriteTo(b[:n], from)
		}
	}()
	return c.LocalAddr().String()
}

func dial(t *testing.T, network, address string) net.Conn {
	conn := must(new(net.Dialer).DialContext(t.Context(), network, address))
	t.Cleanup(func() { _ = conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(testwait.Deadline))
	return conn
}

// exchange sends text and a half-close, and returns all of the answer.
func exchange(t *testing.T, address, text string) string {
	conn := dial(t, "tcp", address).(*net.TCPConn)
	must(io.WriteString(conn, text))
	_ = conn.CloseWrite()
	b, _ := io.ReadAll(conn)
	return string(b)
}

func TestClientsOfBothProtocolsReachTheMesh(t *testing.T) {
	page := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprint(w, r.Host, " ", r.URL, r.Header["Proxy-Authorization"])
	})
	plain, secure := httptest.NewServer(page), httptest.NewTLSServer(page)
	defer plain.Close()
	defer secure.Close()
	at, _ := startProxy(t, newMesh(map[string]string{
		"zurich:80": plain.Listener.Addr().String(), "192.168.10.5:80": plain.Listener.Addr().String(), "[fd00::5]:80": plain.Listener.Addr().String(),
		"example.com:443": secure.Listener.Addr().String(), // the name in httptest's certificate
	}))
	for _, scheme := range []string{"socks5://", "http://user:password@"} {
		transport := secure.Client().Transport.(*http.Transport).Clone()
		transport.Proxy = http.ProxyURL(must(url.Parse(scheme + at)))
		for _, site := range []string{"http://zurich", "http://192.168.10.5", "http://[fd00::5]", "https://example.com"} {
			response := must((&http.Client{Transport: transport}).Get(site + "/a%2Fb?c;d"))
			_, name, _ := strings.Cut(site, "//")
			if got := string(must(io.ReadAll(response.Body))); got != name+" /a%2Fb?c;d []" {
				t.Errorf("%s%s: got %q", scheme, site, got)
			}
			_ = response.Body.Close()
		}
		transport.CloseIdleConnections()
	}
}

func TestProxyAnswers(t *testing.T) {
	echo := echoTCP(t)
	at, _ := startProxy(t, newMesh(map[string]string{"a:7": echo, "a:9": ""}))
	const hello, accepted, bound = "\x05\x02\x02\x00", "\x05\x00", "\x00\x01\x00\x00\x00\x00\x00\x00"
	for _, tc := range []struct{ name, request, want string }{
		{"data behind a SOCKS request", hello + "\x05\x01\x00\x03\x01a\x00\x07early", accepted + "\x05\x00" + bound + "early"},
		{"closed port", hello + "\x05\x01\x00\x03\x01a\x00\x09", accepted + "\x05\x05" + bound},
		{"unknown host", hello + "\x05\x01\x00\x03\x01b\x00\x07", accepted + "\x05\x04" + bound},
		{"UDP ASSOCIATE", hello + "\x05\x03\x00\x03\x01a\x00\x07", accepted + "\x05\x07" + bound},
		{"unknown address type", hello + "\x05\x01\x00\x09", accepted + "\x05\x08" + bound},
		{"password only", "\x05\x01\x02", "\x05\xff"},
		{"data behind CONNECT", "CONNECT a:7 HTTP/1.1\r\nHost: a:7\r\n\r\nearly", "established\r\n\r\nearly"},
		{"CONNECT to a port of the host", "CONNECT " + echo + " HTTP/1.1\r\nHost: a\r\n\r\n", echo + " is not in the mesh\n"},
		{"request of a web page", "GET / HTTP/1.1\r\nHost: a:7\r\n\r\n", "use it with curl --proxy\n"},
		{"other scheme", "GET ftp://a:7/ HTTP/1.1\r\nHost: a:7\r\n\r\n", "use it with curl --proxy\n"},
	} {
		if got := exchange(t, at, tc.request); !strings.HasSuffix(got, tc.want) {
			t.Errorf("%s: got %q, want %q at its end", tc.name, got, tc.want)
		}
	}
}

func TestCloseResetsConnections(t *testing.T) {
	at, s := startProxy(t, newMesh(map[string]string{"a:7": echoTCP(t)}))
	silent := dial(t, "tcp", at)
	conn := must(must(socks.SOCKS5("tcp", at, nil, nil)).Dial("tcp", "a:7"))
	defer conn.Close()
	s.Close()
	for _, c := range []net.Conn{silent, conn} {
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("got %v, want a reset", err)
		}
	}
}

func TestExposedPortsReachTheHost(t *testing.T) {
	mesh := newMesh(nil)
	start(t, mesh, conf.Proxies{Expose: []conf.Expose{{Protocol: "tcp", Port: 7, To: echoTCP(t)}, {Protocol: "udp", Port: 7, To: echoUDP(t)}}})
	if got := exchange(t, mesh.listening["tcp:7"], "hello"); got != "hello" {
		t.Errorf("TCP: got %q", got)
	}
	b := make([]byte, 100)
	for i := range maxFlows + 10 { // each client gets its own answer, also beyond the limit
		conn, want := dial(t, "udp", mesh.listening["udp:7"]), fmt.Sprint(i)
		must(io.WriteString(conn, want))
		if n, err := conn.Read(b); string(b[:n]) != want {
			t.Fatalf("UDP: got %q, %v, want %q", b[:n], err, want)
		}
		_ = conn.Close()
	}
}

func TestExposedPortIsNotTakenFromTheLAN(t *testing.T) {
	mesh := newMesh(nil)
	start(t, mesh, conf.Proxies{Expose: []conf.Expose{{Protocol: "tcp", Port: 7, To: echoTCP(t)}}, LAN: []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")}})
	if len(mesh.listening) != 2 || mesh.listening["tcp[fd00::1]:7"] == "" || mesh.listening["tcp10.99.0.1:7"] == "" {
		t.Errorf("listens on %v, want the two addresses outside the LAN", mesh.listening)
	}
}

func TestBusyPortNamesItsKey(t *testing.T) {
	busy := netip.MustParseAddrPort(echoTCP(t))
	_, err := Start(newMesh(nil), conf.Proxies{Forward: []conf.Forward{
		{Protocol: "udp", Listen: netip.AddrPortFrom(busy.Addr(), 0), To: "a:7"}, {Protocol: "tcp", Listen: busy, To: "a:7"},
	}}, slog.New(slog.DiscardHandler))
	if e, ok := errors.AsType[*Error](err); !ok || e.Key != "forward[1]" || !errors.Is(err, syscall.EADDRINUSE) {
		t.Errorf("got %v, want EADDRINUSE for forward[1]", err)
	}
}

func TestHostSocketsCannotBroadcast(t *testing.T) {
	conn := must((&net.Dialer{Control: refuseBroadcast}).DialContext(t.Context(), "udp", echoUDP(t)))
	defer conn.Close()
	_ = must(conn.(syscall.Conn).SyscallConn()).Control(func(fd uintptr) {
		if must(syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_BROADCAST)) != 0 {
			t.Error("SO_BROADCAST is set")
		}
	})
}

func TestWarnings(t *testing.T) {
	prefixes := func(text string) (out []netip.Prefix) {
		for word := range strings.FieldsSeq(text) {
			out = append(out, netip.MustParsePrefix(word))
		}
		return out
	}
	for _, tc := range []struct{ listen, lan, announced, want string }{
		{"1080", "192.168.20.0/24", "10.99.0.1/32 192.168.20.0/24", ""},
		{"0.0.0.0:1080", "", "", "no authentication"},
		{"1080", "", "192.168.20.0/24", "unreachable"},
		{"1080", "192.168.20.0/24", "", "not announced"},
	} {
		got := Warnings(&conf.Config{Proxies: conf.Proxies{Listen: must(conf.ParseListen(tc.listen)), LAN: prefixes(tc.lan)}}, prefixes(tc.announced))
		if len(got) != min(1, len(tc.want)) || !strings.Contains(fmt.Sprint(got), tc.want) {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

func parseSOCKS(request []byte) (string, error) {
	return readSOCKSRequest(bufio.NewReader(bytes.NewReader(request)), io.Discard, conf.ProxyAuth{})
}

// A request gives its target, and no part of one gives any.
func TestRandomSOCKSRequests(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 200 {
		name, port := strings.Repeat("x", 1+random.IntN(255)), uint16(random.Uint32())
		methods := append(bytes.Repeat([]byte{2}, random.IntN(255)), methodNone)
		request := slices.Concat([]byte{5, byte(len(methods))}, methods, []byte{5, 1, 0, 3, byte(len(name))}, []byte(name), []byte{byte(port >> 8), byte(port)})
		if got, err := parseSOCKS(request); got != fmt.Sprint(name, ":", port) {
			t.Fatalf("% x: got %q, %v", request, got, err)
		}
		if got, err := parseSOCKS(request[:random.IntN(len(request))]); err == nil {
			t.Fatalf("a part of % x gives %q", request, got)
		}
	}
}

func FuzzSOCKSRequest(f *testing.F) {
	f.Add([]byte("\x05\x01\x00\x05\x01\x00\x01\x0a\x00\x00\x01\x00\x50"))
	f.Fuzz(func(t *testing.T, request []byte) {
		if target, err := parseSOCKS(request); (err == nil) == (target == "") {
			t.Errorf("got %q, %v", target, err)
		}
	})
}

func TestProxiedLANExcludesTheListenersOfMeshd(t *testing.T) {
	free := must(net.Listen("tcp", "127.0.0.1:0"))
	free.Close()
	mesh, echo := newMesh(nil), echoTCP(t)
	c := conf.Proxies{Listen: netip.MustParseAddrPort(free.Addr().String()), LAN: []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")}}
	start(t, mesh, c)
	if _, err := mesh.dialLAN(t.Context(), "tcp", c.Listen.String()); !errors.Is(err, errOwnListener) {
		t.Errorf("the proxy: %v", err)
	}
	must(mesh.dialLAN(t.Context(), "tcp", echo)).Close()

	control := refuseOwnListeners(conf.Proxies{Forward: []conf.Forward{{Protocol: "udp", Listen: netip.MustParseAddrPort("0.0.0.0:5353")}}})
	if err := control("udp4", "127.0.0.1:5353", nil); !errors.Is(err, errOwnListener) {
		t.Errorf("a forwarded port on all addresses: %v", err)
	}
	if err := control("tcp4", "127.0.0.1:5353", nil); err != nil {
		t.Errorf("the same port with another protocol: %v", err)
	}
}

func TestProxyWithAPasswordServesOnlyClientsThatHaveIt(t *testing.T) {
	page := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { fmt.Fprint(w, "page", r.Header["Proxy-Authorization"]) }))
	defer page.Close()
	ctx, stop := context.WithCancel(t.Context())
	s := &Set{log: slog.New(slog.DiscardHandler), stop: stop, auth: conf.ProxyAuth{File: "auth", Digest: sha256.Sum256([]byte("ada:secret"))}}
	l := must(host{}.Listen("tcp", "127.0.0.1:0"))
	s.serveProxy(ctx, l, newMesh(map[string]string{"web:80": page.Listener.Addr().String()}).DialContext)
	defer s.Close()
	for _, scheme := range []string{"socks5://", "http://"} {
		for user, want := range map[string]bool{"ada:secret@": true, "ada:wrong@": false, "": false} {
			transport := &http.Transport{Proxy: http.ProxyURL(must(url.Parse(scheme + user + l.Addr().String()))), DisableKeepAlives: true}
			var body []byte
			if resp, err := (&http.Client{Transport: transport}).Get("http://web/"); err == nil {
				body, _ = io.ReadAll(resp.Body)
				resp.Body.Close()
			}
			if got := string(body) == "page[]"; got != want {
				t.Errorf("%s%s: got %q", scheme, user, body)
			}
		}
	}
	if got := exchange(t, l.Addr().String(), "CONNECT web:80 HTTP/1.1\r\nHost: web:80\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 407") {
		t.Errorf("CONNECT without a password: %q", got)
	}
}
