package openvpn

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

func newServerConfig(t testing.TB, ca *testCert) ServerConfig {
	return ServerConfig{
		Local: netip.MustParseAddrPort("192.0.2.1:1194"), Pool: Pool{Subnet: netip.MustParsePrefix("10.8.0.0/16")},
		TLS: TLS{Certificate: mustCert(t, certSpec{name: "hub", issuer: ca, usages: usageServer}).chain(), CAs: ca.pool()},
	}
}

func mustListen(t testing.TB, cfg ServerConfig) *Server {
	t.Helper()
	s, err := Listen(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("counters of the server: %+v", s.Status().Counters)
		}
		_ = s.Close()
	})
	return s
}

func mustUpdate(t testing.TB, s *Server, settings Settings) {
	t.Helper()
	if err := s.Update(settings); err != nil {
		t.Fatal(err)
	}
}

func firstClient(s *Server) ClientStatus { return append(s.Status().Clients, ClientStatus{})[0] }

// memServer is a Server in a synctest bubble. Its clients are Endpoints that behave like OpenVPN 2.3: they do not
// negotiate, and send PUSH_REQUEST.
type memServer struct {
	*Server
	t      *testing.T
	ca     *testCert
	net    *memNet
	device *chanDevice
	hosts  int

	mu   sync.Mutex
	last Event
}

func withServer(t *testing.T, change func(*ServerConfig), test func(*testing.T, *memServer)) {
	synctest.Test(t, func(t *testing.T) {
		m := &memServer{t: t, ca: mustCert(t, certSpec{name: "ca", ca: true}), net: newMemNet(), device: newChanDevice()}
		cfg := newServerConfig(t, m.ca)
		cfg.Device = m.device
		cfg.TLS.Fallback = CipherAES256GCM
		cfg.transport = m.net.open
		cfg.Events = func(e Event) {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.last = e
		}
		if change != nil {
			change(&cfg)
		}
		m.Server = mustListen(t, cfg)
		test(t, m)
	})
}

func (m *memServer) issue(name string) *testCert {
	return mustCert(m.t, certSpec{name: name, issuer: m.ca, usages: usageClient})
}

func (m *memServer) clientConfig(cert *testCert) Config {
	m.hosts++
	return Config{
		Local: netip.AddrPortFrom(addTo(netip.MustParseAddr("198.18.0.0"), m.hosts), 1), Remote: m.cfg.Local.String(),
		Device: newChanDevice(), transport: m.net.open, MTU: 100,
		TLS: &TLS{Certificate: cert.chain(), CAs: m.ca.pool(), Fallback: CipherAES256GCM, silent: true},
	}
}

func (m *memServer) connect(cert *testCert) *Endpoint {
	e := mustOpen(m.t, m.clientConfig(cert))
	synctest.Wait()
	// Two goroutines of an Endpoint send the cookie and the ClientHello. The server drops a ClientHello that arrives first.
	if e.Status().Keys == 0 && m.Status().Handshakes > 0 {
		time.Sleep(2 * firstRetry)
	}
	return pull(e)
}

func pull(e *Endpoint) *Endpoint {
	synctest.Wait()
	if k := (&client{channel: e.link.Load().channel.(*tlsChannel)}).currentKey(); k != nil {
		_ = k.sendText("PUSH_REQUEST", time.Second)
	}
	synctest.Wait()
	return e
}

func (m *memServer) wantEvent(kind EventKind, text string) {
	m.t.Helper()
	synctest.Wait()
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.last.Kind != kind || !strings.Contains(fmt.Sprint(m.last.Client.Address, m.last.Err), text) {
		m.t.Errorf("last event: %s %v %v, want %s with %q", m.last.Kind, m.last.Client.Address, m.last.Err, kind, text)
	}
}

// wantFlow checks a packet from a client and, if that packet passes, the reply.
func (m *memServer) wantFlow(e *Endpoint, source, destination string, want bool) {
	m.t.Helper()
	passes := func(from, to *chanDevice, source, destination string) bool {
		p := innerPacket(0, 40)
		copy(p[12:], netip.MustParseAddr(source).AsSlice())
		copy(p[16:], netip.MustParseAddr(destination).AsSlice())
		from.in <- p
		synctest.Wait()
		return len(to.out) > 0 && slices.Equal(<-to.out, p)
	}
	device := e.cfg.Device.(*chanDevice)
	if got := passes(device, m.device, source, destination); got != want || want && !passes(m.device, device, destination, source) {
		m.t.Errorf("%s to %s: passes %v, want %v in both directions", source, destination, got, want)
	}
}

func crlOf(c *testCert) []*x509.RevocationList {
	return []*x509.RevocationList{{RawIssuer: c.cert.RawIssuer, RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: c.cert.SerialNumber}}}}
}

func TestClientsSendOnlyFromTheirAddresses(t *testing.T) {
	withServer(t, nil, func(t *testing.T, m *memServer) {
		settings := Settings{Clients: map[string]ClientConfig{
			"north": {Address: netip.MustParseAddr("10.8.0.2"), Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")}},
		}}
		mustUpdate(t, m.Server, settings)
		anna := mustOpen(t, m.clientConfig(m.issue("anna")))
		synctest.Wait()
		m.wantFlow(anna, "10.8.0.3", "10.8.0.1", false)
		pull(anna)
		north := m.connect(m.issue("north"))
		m.wantFlow(anna, "10.8.0.3", "10.8.0.1", true)
		m.wantFlow(north, "192.168.20.7", "192.168.1.1", true)
		m.wantFlow(anna, "192.168.20.7", "192.168.1.1", false)
		m.wantFlow(anna, "10.8.0.2", "192.168.1.1", false)
		m.wantFlow(anna, "10.8.0.3", "10.8.0.2", false)
		m.wantFlow(anna, "10.8.0.3", "192.168.20.7", false)
		settings.ClientToClient = true
		mustUpdate(t, m.Server, settings)
		m.wantFlow(anna, "10.8.0.3", "192.168.20.7", true)
		mustUpdate(t, m.Server, Settings{})
		m.wantEvent(ClientDisconnected, "new settings")
		m.wantFlow(north, "192.168.20.7", "192.168.1.1", false)
		m.wantFlow(anna, "10.8.0.3", "10.8.0.1", true)
	})
}

func TestRouterLacksALaterRouteUntilItReconnects(t *testing.T) {
	withServer(t, nil, func(t *testing.T, m *memServer) {
		lan := []netip.Prefix{netip.MustParsePrefix("192.168.20.0/24")}
		settings := Settings{Clients: map[string]ClientConfig{"north": {Prefixes: lan}}}
		mustUpdate(t, m.Server, settings)
		m.connect(m.issue("north"))
		north := firstClient(m.Server).ID
		m.connect(m.issue("anna"))
		want := func(when string, ids ...uint64) {
			if got := m.RoutersLackingRoutes(); !slices.Equal(got, ids) {
				t.Errorf("%s: got %v, want %v", when, got, ids)
			}
		}
		want("without routes")
		settings.Routes = []netip.Prefix{netip.MustParsePrefix("192.168.30.0/24")}
		mustUpdate(t, m.Server, settings)
		want("with a later route", north)
		m.connect(m.issue("north"))
		want("after a new connection")
	})
}

func TestServerRefusesClients(t *testing.T) {
	withServer(t, func(c *ServerConfig) { c.MaxClients = 1 }, func(t *testing.T, m *memServer) {
		cert := m.issue("anna")
		anna := m.connect(cert)
		m.connect(m.issue("ben"))
		m.wantEvent(ClientRefused, "limit")
		mustUpdate(t, m.Server, Settings{CRLs: crlOf(cert), Clients: map[string]ClientConfig{"a_b": {Disabled: true}}})
		m.wantEvent(ClientDisconnected, "revoked")
		m.wantFlow(anna, "10.8.0.2", "10.8.0.1", false)
		for cause, cert := range map[string]*testCert{
			"revoked": cert, "disabled": m.issue("a/b"), "no common name": m.issue(""),
			"unknown authority": mustCert(t, certSpec{name: "x"}),
			"expired":           mustCert(t, certSpec{name: "x", issuer: m.ca, expired: true}),
			"key usage":         mustCert(t, certSpec{name: "x", issuer: m.ca, usages: usageServer}),
		} {
			m.connect(cert)
			m.wantEvent(ClientRefused, cause)
		}
	})
}

func TestCertificateCannotChangeWithinASession(t *testing.T) {
	withServer(t, func(c *ServerConfig) { c.TLS.RenegInterval = time.Minute }, func(_ *testing.T, m *memServer) {
		channel := m.connect(m.issue("anna")).link.Load().channel.(*tlsChannel)
		channel.mu.Lock()
		channel.cfg.Certificate = m.issue("ben").chain()
		channel.mu.Unlock()
		time.Sleep(time.Minute + 2*time.Second)
		m.wantEvent(ClientDisconnected, "has changed")
	})
}

func TestSecondConnectionOfAName(t *testing.T) {
	for duplicate, address := range map[bool]string{false: "10.8.0.9", true: "10.8.0.2"} {
		withServer(t, func(c *ServerConfig) {
			c.DuplicateCN = duplicate
			c.Leases = map[string]netip.Addr{"anna": netip.MustParseAddr("10.8.0.9")}
		}, func(_ *testing.T, m *memServer) {
			first := m.connect(m.issue("anna"))
			m.wantFlow(m.connect(m.issue("anna")), address, "10.8.0.1", true)
			m.wantFlow(first, "10.8.0.9", "10.8.0.1", duplicate)
		})
	}
}

func TestServerHasAThousandClients(t *testing.T) {
	testwait.Long(t)
	withServer(t, func(c *ServerConfig) { c.DuplicateCN = true }, func(t *testing.T, m *memServer) {
		cert := m.issue("laptop")
		for i := range DefaultMaxClients {
			m.wantFlow(m.connect(cert), m.cfg.Pool.address(i).String(), "10.8.0.1", true)
		}
		if n := len(m.Status().Clients); n != DefaultMaxClients {
			t.Errorf("%d clients", n)
		}
	})
}

func TestUnauthenticatedSessionsAreLimited(t *testing.T) {
	withServer(t, nil, func(t *testing.T, m *memServer) {
		anna := m.connect(m.issue("anna"))
		from := netip.MustParseAddrPort("203.0.113.1:1")
		send := func(p controlPacket) {
			m.net.send(from, m.cfg.Local, bareWrapping{}.seal(p.first(), p.sid, 0, 0, p.body()))
			time.Sleep(20 * time.Millisecond)
		}
		for range 20 {
			sid := newSessionID()
			send(controlPacket{op: opResetClient, sid: sid})
			send(controlPacket{op: opAck, sid: sid, acks: []uint32{0}, ackSID: m.admission.cookies.cookie(path{addr: addrA}, sid, time.Now())})
		}
		if n := m.Status().Handshakes; n != 0 {
			t.Errorf("%d sessions without a cookie for their address", n)
		}
		slow := mustOpen(t, m.clientConfig(m.issue("ben")))
		for range maxHandshakes + 50 {
			sid := newSessionID()
			send(controlPacket{op: opAck, sid: sid, acks: []uint32{0}, ackSID: m.admission.cookies.cookie(path{addr: from}, sid, time.Now())})
		}
		if n := m.Status().Handshakes; n != maxHandshakes {
			t.Errorf("%d handshakes, want %d", n, maxHandshakes)
		}
		m.wantFlow(pull(slow), "10.8.0.3", "10.8.0.1", true)
		time.Sleep(2 * defaultHandshake)
		m.wantFlow(anna, "10.8.0.2", "10.8.0.1", true)
		if n := len(m.clients.all()); n != 2 {
			t.Errorf("%d sessions are left, want 2", n)
		}
	})
}

func TestStoppingServerGivesNoCookie(t *testing.T) {
	withServer(t, nil, func(t *testing.T, m *memServer) {
		m.clients.close()
		if n := m.connect(m.issue("anna")).Status().Counters.ReceivedPackets; n > 0 {
			t.Errorf("%d replies", n)
		}
	})
}

func TestHandshakesGetAShareOfTheCPU(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newHandshakeLimiter()
		start := time.Now()
		for range 11 {
			release := l.acquire(t.Context())
			time.Sleep(time.Second)
			release()
		}
		if got, want := time.Since(start), handshakeShare*(10*time.Second-handshakeBurst)+time.Second; got != want {
			t.Errorf("11 s of handshakes took %v, want %v", got, want)
		}
	})
}

func TestTunnelThatCarriesNothingIsNotUp(t *testing.T) {
	for cause, change := range map[string]func(*Config){
		"pushed options": func(*Config) {},
		"AES-128-GCM":    func(c *Config) { c.TLS.Fallback = CipherAES128GCM },
		"compression":    func(c *Config) { c.Framing = FramingLZO },
	} {
		withServer(t, nil, func(t *testing.T, m *memServer) {
			cfg := m.cfg.connection()
			cfg.Local = netip.MustParseAddrPort("192.0.2.9:1194")
			cfg.Device = newChanDevice()
			hub := mustOpen(t, cfg)
			theirs := m.clientConfig(m.issue("branch"))
			theirs.Remote = cfg.Local.String()
			change(&theirs)
			if branch := mustOpen(t, theirs); cause == "pushed options" {
				pull(branch)
			}
			time.Sleep(15 * time.Second)
			if s := hub.Status(); s.State == StateUp || !strings.Contains(s.LastError, cause) {
				t.Errorf("%s: state %v, error %q", cause, s.State, s.LastError)
			}
		})
	}
}

func TestLeasesAreDistinctAndWithinTheRange(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	for range 300 {
		p := Pool{Subnet: netip.MustParsePrefix("10.8.0.0/26"), Subnet6: netip.PrefixFrom(netip.MustParseAddr("fd08::"), 100+r.IntN(25)), Net30: r.IntN(2) == 0}
		p.First = addTo(p.Subnet.Addr(), r.IntN(64))
		p.Last = addTo(p.Subnet.Addr(), r.IntN(64))
		if p.Validate() != nil {
			continue
		}
		l := newLeases(p, nil)
		seen := make(map[netip.Prefix]bool)
		for slot := l.acquire("a"); slot >= 0; slot = l.acquire("a") {
			c := ClientConfig{Address: p.address(slot), Address6: p.address6(slot)}
			for _, host := range c.Fixed() {
				if err := p.CheckClient(c); err != nil || seen[host] || !coveredBy(host, p.Range()) || p.slotOf(host.Addr()) != slot {
					t.Fatalf("%+v leases %v: %v", p, host, err)
				}
				seen[host] = true
			}
		}
		first, _ := p.slots()
		l.release(first)
		if l.acquire("b") != first {
			t.Fatalf("%+v does not reuse an address", p)
		}
	}
}

// FuzzAdmission checks that a packet without the key of tls-crypt-v2 gets no reply, and that no packet starts a session.
func FuzzAdmission(f *testing.F) {
	f.Add([]byte("\x38session1\x00\x00\x00\x00\x00"))
	f.Add([]byte("\x28session1\x01\x00\x00\x00\x00session2"))
	f.Add([]byte("\x50session1" + strings.Repeat("x", 400) + "\x01\x2b"))
	cfg := ServerConfig{}.connection()
	f.Fuzz(func(t *testing.T, p []byte) {
		_, _ = ParseCryptV2Key(p)
		if len(p) < controlHeader {
			return
		}
		for _, key := range []CryptV2Key{{}, {keyHalf{hmac: [slotSize]byte{1}}}} {
			reply, session, _ := newAdmission(&cfg, key).check(path{addr: addrA}, p, time.Now())
			if session != nil || len(reply) > 2*len(p) || reply != nil && !key.IsZero() {
				t.Errorf("reply %x, session %v", reply, session)
			}
		}
	})
}

func FuzzPush(f *testing.F) {
	f.Add("IV_NCP=2\nIV_PROTO=2\n", "V4,cipher BF-CBC", "route 10.0.0.0 255.0.0.0")
	f.Add("IV_CIPHERS=AES-128-GCM\nIV_PROTO=990\nIV_MTU=1600\n", "dev-type tap", "route-ipv6 fd00::/8")
	cfg := ServerConfig{}.connection()
	f.Fuzz(func(t *testing.T, info, announced, option string) {
		RoutesOf(option)
		a, options, err := agreeWithClient(&cfg, nil, &keyMessage{peerInfo: info, options: announced}, 1)
		if errors.Join(err, CheckPush(option)) != nil {
			return
		}
		if !slices.Contains(cfg.TLS.Ciphers, a.cipher.name) {
			t.Errorf("cipher %s", a.cipher.name)
		}
		for _, text := range pushReplies(append(options, slices.Repeat([]string{option}, 99)...), pushLimit) {
			if len(text) >= maxText || strings.Contains(text, "\x00") {
				t.Errorf("text %q", text)
			}
		}
	})
}

func TestSparsePacketsAreNotDelayed(t *testing.T) {
	var c coalescer
	now := time.Now()
	for range 1000 {
		c.add(1500)
		now = now.Add(100 * time.Microsecond)
		if c.endBatch(now) {
			t.Fatal("a pause at 120 Mbit/s")
		}
	}
}

func TestInterleavedPacketsAreGroupedInOrder(t *testing.T) {
	var packets [][]byte
	for i, host := range []byte{1, 2, 1, 3, 2, 1} {
		packets = append(packets, []byte{0: 0x45, 1: byte(i), 19: host})
	}
	_, n := groupByFirstDestination(packets)
	for i, want := range []byte{0, 2, 5, 1, 3, 4} {
		if n != 3 || packets[i][1] != want {
			t.Fatalf("a group of %d in %v", n, packets)
		}
	}
}

func TestClientPassesNothingBeforeItIsAdmitted(t *testing.T) {
	var verdicts chan error
	admit := func(ctx context.Context) error {
		select {
		case err := <-verdicts:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	withAdmit := func(cfg *ServerConfig) {
		verdicts = make(chan error, 1) // in the bubble
		cfg.Admit = admit
	}
	withServer(t, withAdmit, func(t *testing.T, m *memServer) {
		anna := m.connect(m.issue("anna"))
		if s := m.Status(); len(s.Clients) != 0 || len(s.Connecting) != 1 || len(s.Connecting[0].Routes) != 1 {
			t.Fatalf("status %+v", s)
		}
		m.wantFlow(anna, "10.8.0.2", "192.168.1.2", false)
		toAnna := innerPacket(0, 40)
		copy(toAnna[16:], netip.MustParseAddr("10.8.0.2").AsSlice())
		m.device.in <- toAnna
		synctest.Wait()
		if len(anna.cfg.Device.(*chanDevice).out) > 0 {
			t.Error("a packet has reached the client")
		}
		verdicts <- nil
		m.wantEvent(ClientConnected, "10.8.0.2")
		m.wantFlow(anna, "10.8.0.2", "192.168.1.2", true)

		verdicts <- errors.New("no rules")
		m.connect(m.issue("bob"))
		time.Sleep(exitTimeout)
		m.wantEvent(ClientRefused, "no rules")
	})
}

func TestWrongControlKeyCountsAsUnfinishedHandshake(t *testing.T) {
	withKey := func(cfg *ServerConfig) {
		cfg.TLS.Wrap = WrapCrypt
		cfg.TLS.WrapKey = StaticKey{[staticKeySize]byte{1}}
	}
	withServer(t, withKey, func(t *testing.T, m *memServer) {
		mustOpen(t, m.clientConfig(m.issue("anna")))
		synctest.Wait()
		if u := m.Status().Unfinished; u.Count != 0 {
			t.Errorf("after one packet: %+v", u)
		}
		time.Sleep(20 * time.Second)
		if u := m.Status().Unfinished; u.Count != 1 || !strings.Contains(u.LastError, "tls-crypt") {
			t.Errorf("after the retransmissions: %+v", u)
		}
	})
}
