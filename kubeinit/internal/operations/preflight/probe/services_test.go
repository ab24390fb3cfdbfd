package probe

import (
	"encoding/binary"
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/dns/dnsmessage"
)

// dnsServer answers over UDP and TCP with what reply makes of a question.
func dnsServer(t *testing.T, reply func(question []byte) [][]byte) netip.AddrPort {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	u, err := net.ListenPacket("udp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close(); u.Close() })
	go func() { // ends with u
		b := make([]byte, 4096)
		for {
			n, from, err := u.ReadFrom(b)
			if err != nil {
				return
			}
			for _, r := range reply(b[:n]) {
				u.WriteTo(r, from) //nolint:errcheck // who asked asks again
			}
		}
	}()
	go func() { // ends with l
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			if q, err := readFramed(c); err == nil {
				for _, r := range reply(q) {
					c.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(r))), r...)) //nolint:errcheck // who asked has gone
				}
			}
			c.Close()
		}
	}()
	return netip.MustParseAddrPort(l.Addr().String())
}

// answering makes an answer with addresses.
func answering(t *testing.T, code dnsmessage.RCode, addrs ...string) func([]byte) [][]byte {
	return func(question []byte) [][]byte {
		var m dnsmessage.Message
		if err := m.Unpack(question); err != nil || len(m.Questions) != 1 {
			t.Errorf("question: %v", err)
			return nil
		}
		m.Response, m.RCode = true, code
		h := dnsmessage.ResourceHeader{Name: m.Questions[0].Name, Type: m.Questions[0].Type, Class: dnsmessage.ClassINET}
		for _, a := range addrs {
			m.Answers = append(m.Answers, dnsmessage.Resource{Header: h, Body: &dnsmessage.AResource{A: netip.MustParseAddr(a).As4()}})
		}
		b, err := m.Pack()
		if err != nil {
			t.Error(err)
		}
		return [][]byte{b}
	}
}

func newJob(server netip.AddrPort) *ServicesJob {
	return &ServicesJob{DNS: server, Name: "kubernetes.default.svc.cluster.local.", API: netip.MustParseAddrPort("127.96.0.1:443")}
}

func TestDNSMustAnswerOverBothProtocols(t *testing.T) {
	for name, tt := range map[string]struct {
		reply func([]byte) [][]byte
		want  string // in both errors
	}{
		"right":    {answering(t, dnsmessage.RCodeSuccess, "127.96.0.1"), ""},
		"another":  {answering(t, dnsmessage.RCodeSuccess, "127.96.0.2"), "the answer is [127.96.0.2], want 127.96.0.1"},
		"two":      {answering(t, dnsmessage.RCodeSuccess, "127.96.0.1", "127.96.0.2"), "want 127.96.0.1"},
		"none":     {answering(t, dnsmessage.RCodeSuccess), "the answer is []"},
		"unknown":  {answering(t, dnsmessage.RCodeNameError), "NameError"},
		"SERVFAIL": {answering(t, dnsmessage.RCodeServerFailure), "SERVFAIL"},
	} {
		r := newJob(dnsServer(t, tt.reply)).run(t.Context())
		for _, got := range []string{r.UDP, r.TCP} {
			if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
				t.Errorf("%s: got %+v, want %q", name, r, tt.want)
			}
		}
	}
}

func TestDNSDoesNotTakeAnAnswerToSomethingElse(t *testing.T) {
	right := answering(t, dnsmessage.RCodeSuccess, "127.96.0.1")
	wrong := answering(t, dnsmessage.RCodeSuccess, "6.6.6.6")
	job := newJob(dnsServer(t, func(q []byte) [][]byte {
		forged := wrong(q)[0]
		forged[0] ^= 1
		return [][]byte{[]byte("x"), q, forged, right(q)[0]} // garbage, an echo, a guess, and the answer
	}))
	if err := job.checkName(t.Context(), "udp", 1, 5*time.Second); err != nil {
		t.Error(err)
	}
	if err := job.checkName(t.Context(), "tcp", 1, 5*time.Second); err == nil {
		t.Error("over TCP garbage is taken")
	}
}

func silent([]byte) [][]byte { return nil }

func TestDNSServerThatIsSilentIsGivenUp(t *testing.T) {
	if err := newJob(dnsServer(t, silent)).checkName(t.Context(), "udp", 1, 50*time.Millisecond); err == nil || !strings.Contains(err.Error(), "timeout") {
		t.Errorf("got %v", err)
	}
}

func TestUpstreamDNSMustWorkIfTheNodesResolverAnswers(t *testing.T) {
	ok, refused, servfail := answering(t, dnsmessage.RCodeSuccess), answering(t, dnsmessage.RCodeRefused), answering(t, dnsmessage.RCodeServerFailure)
	type server = func([]byte) [][]byte
	for name, tt := range map[string]struct {
		node    []server
		cluster server
		want    string
	}{
		"both answer":            {[]server{ok}, ok, ""},
		"both refuse":            {[]server{refused}, refused, ""},
		"no resolver":            {nil, servfail, ""},
		"air-gapped":             {[]server{silent, servfail}, servfail, ""},
		"SERVFAIL":               {[]server{refused}, servfail, "SERVFAIL"},
		"second resolver counts": {[]server{servfail, ok}, servfail, "SERVFAIL"},
		"timeout":                {[]server{ok}, silent, "timeout"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var resolvers []netip.AddrPort
			for _, reply := range tt.node {
				resolvers = append(resolvers, dnsServer(t, reply))
			}
			got := describe(newJob(dnsServer(t, tt.cluster)).checkUpstream(t.Context(), resolvers))
			if (got == "") != (tt.want == "") || !strings.Contains(got, tt.want) {
				t.Errorf("got %q, want %q", got, tt.want)
			}
		})
	}
}

func TestFirstResolvConfThatExistsCounts(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"resolved": "# nameserver 192.0.2.1\nsearch example.org\nnameserver 192.0.2.53\nnameserver\nnameserver x\nnameserver\tfe80::1%eth0 # router",
		"stub":     "nameserver 127.0.0.53\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	got := nameservers([]string{dir + "/none", dir + "/resolved", dir + "/stub"})
	if want := []netip.AddrPort{netip.MustParseAddrPort("192.0.2.53:53"), netip.MustParseAddrPort("[fe80::1%eth0]:53")}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// newServer is an API server with its authority's file.
func newServer(t *testing.T, code int) (s *httptest.Server, ca string) {
	t.Helper()
	s = httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/readyz" {
			code = http.StatusNotFound
		}
		w.Header().Set("Location", "http://127.0.0.1:1/")
		w.WriteHeader(code)
	}))
	t.Cleanup(s.Close)
	ca = filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	return s, ca
}

func TestAPIMustBeReadyAndOfTheCluster(t *testing.T) {
	for code, want := range map[int]string{200: "", 401: "", 403: "", 500: "500 Internal", 302: "302 Found"} {
		s, ca := newServer(t, code)
		job := &ServicesJob{API: netip.MustParseAddrPort(s.Listener.Addr().String()), CAFile: ca}
		if got := describe(job.checkAPI(t.Context())); (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%d: %q, want %q", code, got, want)
		}
	}
}

func TestAPIOfAnotherAuthorityIsAFault(t *testing.T) {
	s, _ := newServer(t, 200)
	other := filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(other, []byte("no PEM"), 0o600); err != nil {
		t.Fatal(err)
	}
	// A certificate that the server's does not follow from.
	trusted := filepath.Join(t.TempDir(), "ca.crt")
	if err := os.WriteFile(trusted, otherAuthority(t), 0o600); err != nil {
		t.Fatal(err)
	}
	for ca, want := range map[string]string{other: "no certificate", trusted: "unknown authority", filepath.Join(t.TempDir(), "none"): "no such file"} {
		job := &ServicesJob{API: netip.MustParseAddrPort(s.Listener.Addr().String()), CAFile: ca}
		if got := describe(job.checkAPI(t.Context())); !strings.Contains(got, want) {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func FuzzParseResponse(f *testing.F) {
	q, err := (&dnsmessage.Message{
		Header: dnsmessage.Header{ID: 7}, Questions: []dnsmessage.Question{{Name: dnsmessage.MustNewName("a."), Type: dnsmessage.TypeA}},
	}).Pack()
	if err != nil {
		f.Fatal(err)
	}
	f.Add(q)
	var t testing.T
	f.Add(answering(&t, dnsmessage.RCodeSuccess, "10.96.0.1", "1.2.3.4")(q)[0])
	f.Add([]byte{0, 7, 0x80, 0, 0, 0, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		if got, err := parseResponse(b, 7); err != nil && got.addrs != nil {
			t.Errorf("%v and %v", got, err)
		}
	})
}
