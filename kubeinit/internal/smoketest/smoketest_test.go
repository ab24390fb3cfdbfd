package smoketest

import (
	"bytes"
	"encoding/binary"
	"encoding/pem"
	"io"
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

func newDNS(server netip.AddrPort) *DNS {
	return &DNS{Server: server, Name: "kubernetes.default.svc.cluster.local.", Want: netip.MustParseAddr("10.96.0.1")}
}

func TestDNSMustAnswerOverBothProtocols(t *testing.T) {
	for name, tt := range map[string]struct {
		reply func([]byte) [][]byte
		want  string // in both faults
	}{
		"right":   {answering(t, dnsmessage.RCodeSuccess, "10.96.0.1"), ""},
		"another": {answering(t, dnsmessage.RCodeSuccess, "10.96.0.2"), "the answer is [10.96.0.2], want 10.96.0.1"},
		"two":     {answering(t, dnsmessage.RCodeSuccess, "10.96.0.1", "10.96.0.2"), "want 10.96.0.1"},
		"none":    {answering(t, dnsmessage.RCodeSuccess), "the answer is []"},
		"unknown": {answering(t, dnsmessage.RCodeNameError), "NameError"},
	} {
		t.Run(name, func(t *testing.T) {
			faults := newDNS(dnsServer(t, tt.reply)).try(t.Context())
			if tt.want == "" {
				if len(faults) != 0 {
					t.Errorf("faults: %v", faults)
				}
				return
			}
			if len(faults) != 2 || !strings.Contains(faults[0].Text, "over UDP") || !strings.Contains(faults[1].Text, "over TCP") {
				t.Fatalf("faults: %v", faults)
			}
			for _, f := range faults {
				if !strings.Contains(f.Text, tt.want) || !strings.Contains(f.Text, "kubernetes.default.svc.cluster.local.") || f.What != WhatDNS {
					t.Errorf("got %+v, want %q", f, tt.want)
				}
			}
		})
	}
}

func TestDNSDoesNotTakeAnAnswerToSomethingElse(t *testing.T) {
	right := answering(t, dnsmessage.RCodeSuccess, "10.96.0.1")
	wrong := answering(t, dnsmessage.RCodeSuccess, "6.6.6.6")
	server := dnsServer(t, func(q []byte) [][]byte {
		forged := wrong(q)[0]
		forged[0] ^= 1
		return [][]byte{[]byte("x"), q, forged, right(q)[0]} // garbage, an echo, a guess, and the answer
	})
	if err := newDNS(server).ask(t.Context(), "udp", 5*time.Second); err != nil {
		t.Error(err)
	}
	if err := newDNS(server).ask(t.Context(), "tcp", 5*time.Second); err == nil {
		t.Error("over TCP garbage is taken")
	}
}

func TestDNSServerThatIsSilentIsGivenUp(t *testing.T) {
	server := dnsServer(t, func([]byte) [][]byte { return nil })
	if err := newDNS(server).ask(t.Context(), "udp", 50*time.Millisecond); err == nil || !strings.Contains(err.Error(), "timeout") {
		t.Errorf("got %v", err)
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
	for code, want := range map[int]string{200: "", 401: "", 403: "", 500: "500 Internal", 302: "unexpected redirect"} {
		s, ca := newServer(t, code)
		a := &API{Address: netip.MustParseAddrPort(s.Listener.Addr().String()), CA: ca}
		faults := a.try(t.Context())
		if (len(faults) == 0) != (want == "") || want != "" && !strings.Contains(faults[0].Text, want) {
			t.Errorf("%d: %v, want %q", code, faults, want)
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
		a := &API{Address: netip.MustParseAddrPort(s.Listener.Addr().String()), CA: ca}
		if faults := a.try(t.Context()); len(faults) != 1 || !strings.Contains(faults[0].Text, want) || faults[0].What != WhatAPI {
			t.Errorf("%v, want %q", faults, want)
		}
	}
}

func TestServeTriesEverythingAndSaysIt(t *testing.T) {
	s, ca := newServer(t, 200)
	r := Request{
		DNS: newDNS(dnsServer(t, answering(t, dnsmessage.RCodeSuccess, "10.96.0.9"))),
		API: &API{Address: netip.MustParseAddrPort(s.Listener.Addr().String()), CA: ca},
	}
	var out bytes.Buffer
	if err := Serve(t.Context(), bytes.NewReader(r.JSON()), &out); err != nil {
		t.Fatal(err)
	}
	a, err := ParseAnswer(out.Bytes())
	if err != nil || len(a.Faults) != 2 || a.Faults[0].What != WhatDNS {
		t.Errorf("%+v, %v", a, err)
	}
}

func TestServeRefusesWhatItDoesNotUnderstand(t *testing.T) {
	echo := func(change func(*Echo)) string {
		e := &Echo{Own: netip.MustParseAddr("10.128.0.1"), Size: 1420, Key: testKey, Wait: time.Second, Peers: []Peer{{"x", netip.MustParseAddr("10.128.1.1")}}}
		change(e)
		return string(Request{Echo: e}.JSON())
	}
	for name, text := range map[string]string{
		"nothing": "", "garbage": "x", "two": `{"version":1}{}`, "version": `{"version":2}`, "field": `{"version":1,"shell":"x"}`,
		"dns": `{"version":1,"dns":{}}`, "api": `{"version":1,"api":{}}`, "large": strings.Repeat(" ", maxRequest+1),
		"key": echo(func(e *Echo) { e.Key = nil }), "small": echo(func(e *Echo) { e.Size = 20 }), "long": echo(func(e *Echo) { e.Size = 1 << 17 }),
		"forever": echo(func(e *Echo) { e.Wait = time.Hour }), "own": echo(func(e *Echo) { e.Peers[0].Addr = e.Own }), "none": echo(func(e *Echo) { e.Own = netip.Addr{} }),
		"families": echo(func(e *Echo) { e.Peers[0].Addr = netip.MustParseAddr("fd00::1") }), "twice": echo(func(e *Echo) { e.Peers = append(e.Peers, e.Peers[0]) }),
		"many": echo(func(e *Echo) { e.Peers = slices.Repeat(e.Peers, maxPeers+1) }),
	} {
		var out bytes.Buffer
		if err := Serve(t.Context(), strings.NewReader(text), &out); err == nil || out.Len() > 0 {
			t.Errorf("%s: %v, %q", name, err, out.String())
		}
	}
	if err := Serve(t.Context(), strings.NewReader(`{"version":1}`), io.Discard); err != nil {
		t.Errorf("nothing to try: %v", err)
	}
}

func FuzzDNSAnswer(f *testing.F) {
	d := newDNS(netip.MustParseAddrPort("10.96.0.10:53"))
	q, err := d.question(7)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(q)
	var t testing.T
	f.Add(answering(&t, dnsmessage.RCodeSuccess, "10.96.0.1", "1.2.3.4")(q)[0])
	f.Add([]byte{0, 7, 0x80, 0, 0, 0, 0xff, 0xff})
	f.Fuzz(func(t *testing.T, b []byte) {
		got, err := d.answer(b, 7)
		if err != nil && got != nil {
			t.Errorf("%v and %v", got, err)
		}
	})
}

func FuzzRequest(f *testing.F) {
	f.Add(Request{DNS: newDNS(netip.MustParseAddrPort("10.96.0.10:53")), Echo: &Echo{Own: netip.MustParseAddr("10.128.0.1"), Size: 1420, Key: testKey, Wait: time.Second}}.JSON())
	f.Add([]byte(`{"version":1,"faults":[{"what":"dns","text":"x"}]}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := parseRequest(b); err == nil {
			if again, err := parseRequest(r.JSON()); err != nil || !bytes.Equal(again.JSON(), r.JSON()) {
				t.Errorf("%s becomes %s, %v", r.JSON(), again.JSON(), err)
			}
		}
		ParseAnswer(b) //nolint:errcheck // it must only come back
	})
}
