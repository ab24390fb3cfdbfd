package wireguard

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/memtun"
)

// end is an Endpoint over a device in memory.
type end struct {
	*Endpoint
	tap *memtun.TUN
	got chan string // sources of packets that arrived
	key Secret
}

func newEnd(t *testing.T, name string, port uint16, key Secret, peers ...Peer) *end {
	t.Helper()
	e := &end{got: make(chan string, 100), key: key}
	e.tap = memtun.New(0, func(p []byte) { e.got <- netip.AddrFrom4([4]byte(p[12:16])).String() })
	var err error
	e.Endpoint, err = Open(Config{Interface: name, Port: port, PrivateKey: key, Peers: peers, Device: e.tap})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	})
	return e
}

// packet is an IPv4 packet without content.
func packet(from, to string) []byte {
	p := make([]byte, 20)
	p[0], p[8], p[9] = 0x45, 64, 59
	binary.BigEndian.PutUint16(p[2:], 20)
	source, destination := netip.MustParseAddr(from).As4(), netip.MustParseAddr(to).As4()
	copy(p[12:], source[:])
	copy(p[16:], destination[:])
	return p
}

// send sends until a packet arrives, and returns its source.
func (e *end) send(t *testing.T, from, to string, other *end) (source string) {
	t.Helper()
	// A packet that comes before the endpoint is set puts the first handshake off for 5 s.
	testwait.True(t, "the endpoint of the peer", func() bool { return e.Status().Peers[0].Endpoint.IsValid() })
	testwait.True(t, "a packet from "+from+" at "+to, func() bool {
		e.tap.Inject(packet(from, to))
		select {
		case source = <-other.got:
		case <-time.After(100 * time.Millisecond):
		}
		return source != ""
	})
	return source
}

func freePort(t *testing.T) uint16 {
	t.Helper()
	c, err := net.ListenUDP("udp", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	return uint16(c.LocalAddr().(*net.UDPAddr).Port)
}

func prefixes(list ...string) (out []netip.Prefix) {
	for _, text := range list {
		out = append(out, netip.MustParsePrefix(text))
	}
	return out
}

func TestTwoEndsCarryPacketsAndKnowOfEachOther(t *testing.T) {
	t.Parallel()
	a, b, psk, port := NewPrivateKey(), NewPrivateKey(), NewPrivateKey(), freePort(t)
	server := newEnd(t, "pmt-a", port, a, Peer{Name: "phone", PublicKey: b.Public(), PresharedKey: psk, Allowed: prefixes("10.9.0.2/32")})
	phone := newEnd(t, "pmt-b", 0, b, Peer{
		Name: "gateway", PublicKey: a.Public(), PresharedKey: psk, Allowed: prefixes("10.0.0.0/8", "::/0"),
		Endpoint: netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port).String(),
	})
	if got := phone.send(t, "10.9.0.2", "10.1.0.1", server); got != "10.9.0.2" {
		t.Errorf("packet from %s", got)
	}
	if got := server.send(t, "10.1.0.1", "10.9.0.2", phone); got != "10.1.0.1" {
		t.Errorf("answer from %s", got)
	}
	testwait.Receive(t, "the change", server.Changes())
	s := server.Status()
	if p := s.Peers[0]; !p.Up || !p.Known || !p.Endpoint.IsValid() || p.Handshake.IsZero() || p.Rx == 0 || s.Port != port {
		t.Errorf("status %+v", s)
	}

	// An address that is not the phone's.
	phone.tap.Inject(packet("10.9.0.3", "10.1.0.1"))
	testwait.True(t, "a refusal", func() bool { return server.Status().Refused > 0 })
	if n := server.Status().Refused; n != 1 {
		t.Errorf("%d packets from a foreign source are counted, want 1", n)
	}
	phone.tap.Inject(slices.Concat([]byte{0x60, 0, 0, 0, 0, 0, 59, 255}, netip.MustParseAddr("fe80::1").AsSlice(), netip.IPv6LinkLocalAllRouters().AsSlice()))
	testwait.True(t, "a refusal of IPv6", func() bool { s := server.Status(); return s.RefusedIPv6 == 1 && s.Refused == 2 })
	for len(server.got) > 0 {
		if source := <-server.got; source == "10.9.0.3" {
			t.Error("a packet from a foreign source passed")
		}
	}

	// Another phone takes the place of the first, with its prefix.
	if err := server.SetPeers([]Peer{{Name: "new phone", PublicKey: NewPrivateKey().Public(), Allowed: prefixes("10.9.0.2/32")}}); err != nil {
		t.Fatal(err)
	}
	if p := server.Status().Peers; len(p) != 1 || p[0].Up || p[0].Name != "new phone" {
		t.Errorf("peers %+v after the first was replaced", p)
	}
}

func TestPeerWithAnotherPresharedKeyIsNobody(t *testing.T) {
	t.Parallel()
	a, b, port := NewPrivateKey(), NewPrivateKey(), freePort(t)
	server := newEnd(t, "pmt-c", port, a, Peer{Name: "phone", PublicKey: b.Public(), PresharedKey: NewPrivateKey(), Allowed: prefixes("10.9.0.2/32")})
	phone := newEnd(t, "pmt-d", 0, b, Peer{
		Name: "gateway", PublicKey: a.Public(), Allowed: prefixes("10.0.0.0/8"),
		Endpoint: netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port).String(),
	})
	testwait.True(t, "the response of the gateway", func() bool { return server.Status().Peers[0].Tx > 0 })
	for range 20 {
		phone.tap.Inject(packet("10.9.0.2", "10.1.0.1"))
		select {
		case source := <-server.got:
			t.Fatalf("a packet from %s arrived", source)
		case <-time.After(50 * time.Millisecond):
		}
	}
	if p := phone.Status().Peers[0]; p.Up {
		t.Errorf("the phone takes the gateway for up: %+v", p)
	}
}

func TestOpenSaysWhatIsWrong(t *testing.T) {
	taken, err := net.ListenUDP("udp", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	key := NewPrivateKey()
	for _, c := range []struct {
		name   string
		change func(*Config)
		want   string
		is     error
	}{
		{"no key", func(c *Config) { c.PrivateKey = Secret{} }, "private key", nil},
		{"interface", func(c *Config) { c.Interface = "a/b" }, `interface "a/b"`, nil},
		{"mtu", func(c *Config) { c.MTU = 100 }, "mtu 100", nil},
		{"itself", func(c *Config) { c.Peers = []Peer{{Name: "x", PublicKey: key.Public()}} }, "key of this end", nil},
		{"port in use", func(c *Config) { c.Port = uint16(taken.LocalAddr().(*net.UDPAddr).Port) }, "udp port", syscall.EADDRINUSE},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := Config{Interface: "pmt-e", PrivateKey: key, Device: memtun.New(0, nil)}
			c.change(&config)
			e, err := Open(config)
			if err == nil {
				_ = e.Close()
			}
			if err == nil || !strings.Contains(err.Error(), c.want) || c.is != nil && !errors.Is(err, c.is) {
				t.Errorf("error %v, want one with %q and %v", err, c.want, c.is)
			}
		})
	}
}
