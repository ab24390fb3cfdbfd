package apiproxy

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// lesson is a node that learns: its files, and an API that answers it.
type lesson struct {
	*learner
	t      *testing.T
	ca     *authority
	config Config
	path   string
	logged bytes.Buffer
	answer atomic.Pointer[string]
	// reached leads from addresses to the servers that tests have there.
	reached map[string]netip.AddrPort
	asked   atomic.Int64
}

// endpoints is an answer with these addresses.
func endpoints(addresses ...string) string {
	var list []string
	for _, a := range addresses {
		list = append(list, fmt.Sprintf(`{"ip":%q}`, a))
	}
	return `{"kind":"Endpoints","apiVersion":"v1","metadata":{"name":"kubernetes","namespace":"default","labels":{"endpointslice.kubernetes.io/skip-mirror":"true"}},
"subsets":[{"addresses":[` + strings.Join(list, ",") + `],"ports":[{"name":"https","port":6443,"protocol":"TCP"}]}]}`
}

// newLesson is a cluster of 10.0.0.1, which the configuration names, and of
// 10.0.0.2 and 10.0.0.3.
func newLesson(t *testing.T) *lesson {
	t.Helper()
	dir := t.TempDir()
	l := &lesson{t: t, ca: newAuthority(t), path: filepath.Join(dir, "config.json"), reached: map[string]netip.AddrPort{}}
	l.config = Config{
		Listen: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:7443")}, Upstreams: []Upstream{{Address: netip.MustParseAddrPort("10.0.0.1:6443")}},
		Learned: filepath.Join(dir, "learned.json"), CA: filepath.Join(dir, "ca.crt"), Endpoint: "api.test:7443", Identity: filepath.Join(dir, "kubelet.pem"),
	}
	write(t, l.path, l.config.JSON())
	write(t, l.config.CA, l.ca.pem)
	node := l.ca.issue(t, &x509.Certificate{Subject: pkix.Name{CommonName: "system:node:node01"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	write(t, l.config.Identity, identity(t, node))
	l.serves("127.0.0.1:7443", l.api(l.ca))
	for _, a := range []string{"10.0.0.1", "10.0.0.2", "10.0.0.3"} {
		l.reached[a+":6443"] = newAPIServer(t, l.ca, a, "127.0.0.1").address
	}
	l.learner = &learner{log: slog.New(slog.NewTextHandler(&l.logged, nil)), timing: patient, dial: func(ctx context.Context, network, address string) (net.Conn, error) {
		to, ok := l.reached[address]
		if !ok {
			return nil, errors.New("connection refused")
		}
		return new(net.Dialer).DialContext(ctx, network, to.String())
	}}
	return l
}

// identity is a certificate with its key as the kubelet has it.
func identity(t *testing.T, c tls.Certificate) []byte {
	t.Helper()
	key, err := x509.MarshalPKCS8PrivateKey(c.PrivateKey)
	if err != nil {
		t.Fatal(err)
	}
	return append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Certificate[0]}), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...)
}

func (l *lesson) serves(address string, s netip.AddrPort) { l.reached[address] = s }

// api answers nodes only, with what the test says.
func (l *lesson) api(ca *authority) netip.AddrPort {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		l.t.Fatal(err)
	}
	s := &http.Server{ErrorLog: slog.NewLogLogger(slog.DiscardHandler, 0), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		l.asked.Add(1)
		if len(r.TLS.PeerCertificates) != 1 || r.TLS.PeerCertificates[0].Subject.CommonName != "system:node:node01" || r.URL.Path != endpointsPath {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		answer := *l.answer.Load()
		if status, ok := strings.CutPrefix(answer, "HTTP "); ok {
			w.Header().Set("Location", "https://api.test:7443"+endpointsPath+"x")
			w.WriteHeader(map[string]int{"302": 302, "403": 403, "500": 500}[status])
			return
		}
		_, _ = io.WriteString(w, answer)
	})}
	s.TLSConfig = &tls.Config{
		ClientAuth: tls.RequestClientCert, MinVersion: tls.VersionTLS12,
		Certificates: []tls.Certificate{ca.issue(l.t, &x509.Certificate{DNSNames: []string{"api.test"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}})},
	}
	go s.ServeTLS(listener, "", "") //nolint:errcheck // ends with Close
	l.t.Cleanup(func() { s.Close() })
	return netip.MustParseAddrPort(listener.Addr().String())
}

// learn learns once from an answer, and returns what is known then.
func (l *lesson) learn(answer string) []string {
	l.t.Helper()
	l.answer.Store(&answer)
	if err := l.run(l.t.Context(), l.path); err != nil {
		l.t.Fatal(err)
	}
	return l.learned()
}

func (l *lesson) learned() []string {
	l.t.Helper()
	raw, err := os.ReadFile(l.config.Learned)
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	list, err2 := ParseLearned(raw)
	if err != nil || err2 != nil {
		l.t.Fatal(err, err2)
	}
	var out []string
	for _, u := range list.Upstreams {
		out = append(out, u.Address.String())
	}
	if _, err := os.Stat(l.config.Learned + ".new"); err == nil {
		l.t.Error("a file is left")
	}
	return out
}

// expect learns once and compares.
func (l *lesson) expect(answer string, want ...string) {
	l.t.Helper()
	if got := l.learn(answer); !slices.Equal(got, want) {
		l.t.Errorf("learned %q, want %q\n%s", got, want, l.logged.String())
	}
}

func TestNewServersAreLearnedAndKeptOverRestarts(t *testing.T) {
	l := newLesson(t)
	l.expect(endpoints("10.0.0.1"))
	if _, err := os.Stat(l.config.Learned); err == nil {
		t.Error("a file that says nothing is written")
	}
	l.expect(endpoints("10.0.0.1", "10.0.0.2", "10.0.0.3"), "10.0.0.2:6443", "10.0.0.3:6443")
	before, err := os.Stat(l.config.Learned)
	if err != nil || before.Mode().Perm() != 0o644 {
		t.Fatal(before, err)
	}
	l.expect(endpoints("10.0.0.1", "10.0.0.2", "10.0.0.3"), "10.0.0.2:6443", "10.0.0.3:6443")
	if after, err := os.Stat(l.config.Learned); err != nil || !os.SameFile(before, after) {
		t.Errorf("written again: %v", err)
	}
	// A proxy that begins now knows them.
	r := start(t, l.config.Upstreams, func(p *proxy, c *Config) {
		dial := p.dial
		p.dial = func(ctx context.Context, network, address string) (net.Conn, error) {
			return dial(ctx, network, l.reached[address].String())
		}
		c.Learned, c.CA = l.config.Learned, l.config.CA
	})
	r.expectStatus("all are ready", func(s Status) bool {
		return len(s.Upstreams) == 3 && s.Upstreams[2].State == Ready
	})
}

func TestServerThatIsNotNamedAnyMoreStaysAsLongAsItIsReady(t *testing.T) {
	l := newLesson(t)
	l.expect(endpoints("10.0.0.2", "10.0.0.3"), "10.0.0.2:6443", "10.0.0.3:6443")
	l.expect(endpoints("10.0.0.1"), "10.0.0.2:6443", "10.0.0.3:6443")
	delete(l.reached, "10.0.0.2:6443")
	l.expect(endpoints("10.0.0.2", "10.0.0.3"), "10.0.0.2:6443", "10.0.0.3:6443") // silent, and named
	l.expect(endpoints("10.0.0.1"), "10.0.0.3:6443")
	// The API answers and lists no server, which must do no harm.
	l.expect(endpoints(), "10.0.0.3:6443")
}

func TestServerMustShowACertificateOfTheAuthority(t *testing.T) {
	l := newLesson(t)
	l.reached["10.0.0.2:6443"] = newAPIServer(t, newAuthority(t), "false", "127.0.0.1").address
	delete(l.reached, "10.0.0.3:6443")
	l.expect(endpoints("10.0.0.2", "10.0.0.3"))
}

func TestWhatCannotBeAServerIsNotLearned(t *testing.T) {
	l := newLesson(t)
	all := []string{
		"127.0.0.1", "127.8.8.8", "::1", "0.0.0.0", "::", "224.0.0.1", "ff02::1", "255.255.255.255", "169.254.169.254", "fe80::1", "fe80::1%eth0", "::ffff:10.0.0.3",
		"", "api.test", "10.0.0.2:6443", "10.0.0.256", "10.0.0.2/32",
	}
	for _, a := range all {
		if a != "10.0.0.2" {
			for _, port := range []string{":6443", "]:6443"} {
				l.reached[a+port], l.reached["["+a+port] = l.reached["10.0.0.2:6443"], l.reached["10.0.0.2:6443"]
			}
		}
	}
	l.expect(endpoints(append(all, "10.0.0.2")...), "10.0.0.2:6443")
	for _, port := range []string{
		`{"name":"https","port":0,"protocol":"TCP"}`, `{"name":"etcd","port":6443,"protocol":"TCP"}`, `{"name":"https","port":6443,"protocol":"UDP"}`, `{}`,
	} {
		l := newLesson(t)
		l.expect(strings.Replace(endpoints("10.0.0.2"), `{"name":"https","port":6443,"protocol":"TCP"}`, port, 1))
	}
}

func TestAnswersThatCannotBeChangeNothing(t *testing.T) {
	many := make([]string, 10_000)
	for i := range many {
		many[i] = netip.AddrFrom4([4]byte{10, 1, byte(i >> 8), byte(i)}).String()
	}
	for name, answer := range map[string]string{
		"empty": "", "garbage": "\x00\xff{", "list": "[]", "another": strings.Replace(endpoints("10.0.0.3"), `"kubernetes"`, `"kube-dns"`, 1),
		"kind": strings.Replace(endpoints("10.0.0.3"), "Endpoints", "Status", 1), "elsewhere": strings.Replace(endpoints("10.0.0.3"), `"default"`, `"kube-system"`, 1),
		"port": strings.Replace(endpoints("10.0.0.3"), "6443", "-1", 1), "10,000": endpoints(many...), "65": endpoints(many[:maxUpstreams+1]...), "endless": strings.Repeat(" ", maxFile+1),
		"forbidden": "HTTP 403", "error": "HTTP 500", "redirect": "HTTP 302", "two": endpoints("10.0.0.3") + "{}",
	} {
		t.Run(name, func(t *testing.T) {
			l := newLesson(t)
			l.expect(endpoints("10.0.0.2"), "10.0.0.2:6443")
			asked := l.asked.Load()
			l.expect(answer, "10.0.0.2:6443")
			if !strings.Contains(l.logged.String(), "cannot read the api servers") || l.asked.Load() != asked+1 {
				t.Errorf("asked %d times, logged %s", l.asked.Load()-asked, l.logged.String())
			}
			if l.logged.Len() > 1000 {
				t.Errorf("%d bytes are logged", l.logged.Len())
			}
		})
	}
}

func TestAPIOfAnotherAuthorityIsNotAsked(t *testing.T) {
	l := newLesson(t)
	l.serves("127.0.0.1:7443", l.api(newAuthority(t)))
	l.expect(endpoints("10.0.0.2"))
	if n := l.asked.Load(); n != 0 {
		t.Errorf("it was asked %d times", n)
	}
}

func TestHostThatIsNotANodeIsSilent(t *testing.T) {
	l := newLesson(t)
	if err := os.Remove(l.config.Identity); err != nil {
		t.Fatal(err)
	}
	l.expect(endpoints("10.0.0.2"))
	if n := l.asked.Load(); n != 0 || l.logged.Len() > 0 {
		t.Errorf("asked %d times, logged %s", n, l.logged.String())
	}
}

func TestCorruptFileIsRewritten(t *testing.T) {
	for _, spoilt := range []string{"{", `{"upstreams":[{"address":"127.0.0.1:1"},{"address":"224.0.0.1:6443"}]}`, `{"upstreams":[{"address":"127.0.0.1:1"}]}`} {
		l := newLesson(t)
		write(t, l.config.Learned, []byte(spoilt))
		l.expect(endpoints("10.0.0.2"), "10.0.0.2:6443")
	}
}

func TestLearnedAndNamedTogetherHaveALimit(t *testing.T) {
	l := newLesson(t)
	var many []string
	for i := range maxUpstreams {
		a := fmt.Sprintf("10.0.1.%d", i)
		many = append(many, a)
		l.reached[a+":6443"] = l.reached["10.0.0.2:6443"]
	}
	if n := len(l.learn(endpoints(many...))); n != maxUpstreams-1 {
		t.Errorf("%d are learned, want %d", n, maxUpstreams-1)
	}
}

func TestEndpointNeedsAPortNumber(t *testing.T) {
	valid := map[string]bool{
		"api.test:6443": true, "[fd00::1]:65535": true,
		"api.test:0": false, "api.test:65536": false, "api.test:https": false, "api.test:-1": false, "api.test:": false,
	}
	for endpoint, want := range valid {
		if got := isEndpoint(endpoint); got != want {
			t.Errorf("isEndpoint(%q) = %v, want %v", endpoint, got, want)
		}
	}
}

func TestLearnNeedsAConfiguration(t *testing.T) {
	l := newLesson(t)
	for name, change := range map[string]func(*Config){
		"learned": func(c *Config) { c.Learned = "" }, "ca": func(c *Config) { c.CA = "" }, "endpoint": func(c *Config) { c.Endpoint = "" },
		"identity": func(c *Config) { c.Identity = "" }, "no ca": func(c *Config) { c.CA = "/none" }, "relative": func(c *Config) { c.Identity = "x" },
		"path": func(c *Config) { c.Endpoint = "api.test/x:1" }, "port": func(c *Config) { c.Endpoint = "api.test" }, "user": func(c *Config) { c.Endpoint = "u@api.test:1" },
	} {
		c := l.config
		change(&c)
		write(t, l.path, c.JSON())
		var out, errs bytes.Buffer
		if err := Main(t.Context(), []string{"learn", l.path}, &out, &errs); err == nil {
			t.Errorf("%s: learns", name)
		}
	}
}

func TestLearnUnits(t *testing.T) {
	service, timer, err := LearnUnits("/var/lib/kubeinit/bin/kubeinit-0123456789abcdef")
	if err != nil {
		t.Fatal(err)
	}
	for name, got := range map[string]string{LearnService: service, LearnTimer: timer} {
		path := filepath.Join("testdata", name)
		if os.Getenv("UPDATE_GOLDEN") != "" {
			if err := os.WriteFile(path, []byte(got), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		want, err := os.ReadFile(path)
		if diff := cmp.Diff(string(want), got); err != nil || diff != "" {
			t.Error(err, diff)
		}
	}
	if _, _, err := LearnUnits("/a b"); err == nil {
		t.Error("a path with a space is accepted")
	}
}

func FuzzParseEndpoints(f *testing.F) {
	f.Add([]byte(endpoints("10.0.0.1", "fd00::1", "127.0.0.1")))
	f.Add([]byte(`{"kind":"Endpoints","metadata":{"name":"kubernetes","namespace":"default"},"subsets":null}`))
	f.Add([]byte(`{"kind":"Endpoints","metadata":{"name":"kubernetes","namespace":"default"},"subsets":[{"addresses":[{"ip":"::ffff:1.2.3.4"}],"ports":[{"name":"https","port":65535,"protocol":"TCP"}]}]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		list, err := parseEndpoints(b)
		if err != nil {
			return
		}
		var l Learned
		for _, a := range list {
			if a.Port() == 0 || a.Addr().IsLoopback() || a.Addr().IsMulticast() {
				t.Errorf("%s is taken", a)
			}
			l.Upstreams = append(l.Upstreams, Upstream{Address: a})
		}
		if _, err := ParseLearned(l.JSON()); err != nil {
			t.Errorf("%v cannot be kept: %v", list, err)
		}
	})
}
