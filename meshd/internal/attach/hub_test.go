package attach

import (
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"golang.zx2c4.com/wireguard/tun"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/meshd/internal/conf"
	"github.com/planetmesh/planetmesh/overlay/core"
	"github.com/planetmesh/planetmesh/overlay/wireguard"
)

// pipe is a tun.Device in memory: what is sent into it, and what came out.
type pipe struct {
	in, out chan []byte
	events  chan tun.Event
	closed  chan struct{}
	once    sync.Once
}

func newPipe() *pipe {
	return &pipe{in: make(chan []byte, 8), out: make(chan []byte, 8), events: make(chan tun.Event), closed: make(chan struct{})}
}

func (p *pipe) Read(bufs [][]byte, sizes []int, offset int) (int, error) {
	select {
	case <-p.closed:
		return 0, os.ErrClosed
	case b := <-p.in:
		sizes[0] = copy(bufs[0][offset:], b)
		return 1, nil
	}
}

func (p *pipe) Write(bufs [][]byte, offset int) (int, error) {
	for _, b := range bufs {
		select {
		case p.out <- slices.Clone(b[offset:]):
		default:
		}
	}
	return len(bufs), nil
}

func (p *pipe) Close() error {
	p.once.Do(func() { close(p.closed); close(p.events) })
	return nil
}
func (*pipe) File() *os.File             { return nil }
func (*pipe) MTU() (int, error)          { return wireguard.DefaultMTU, nil }
func (*pipe) Name() (string, error)      { return "pipe", nil }
func (p *pipe) Events() <-chan tun.Event { return p.events }
func (*pipe) BatchSize() int             { return 1 }

// newPeerWorld is a set whose WireGuard interfaces are in memory.
func newPeerWorld(t *testing.T) (*Set, *fakeMesh, *core.DirStore) {
	t.Helper()
	mesh, store := newFakeMesh(), core.OpenDir(t.TempDir())
	s := New(Config{Mesh: mesh, Dir: t.TempDir(), Store: store, Logger: slog.New(slog.DiscardHandler), PeerDevice: func(string, int) tun.Device { return newPipe() }})
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	})
	return s, mesh, store
}

// newPeer is the other end, which retries its handshake until the gateway answers.
func newPeer(t *testing.T, name string, key wireguard.Secret, gateway wireguard.PublicKey, port uint16) {
	t.Helper()
	device := newPipe()
	e, err := wireguard.Open(wireguard.Config{Interface: name, PrivateKey: key, Device: device, Peers: []wireguard.Peer{{
		Name: "gateway", PublicKey: gateway, Allowed: []netip.Prefix{netip.MustParsePrefix("0.0.0.0/0")},
		Endpoint: fmt.Sprintf("127.0.0.1:%d", port),
	}}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := e.Close(); err != nil {
			t.Error(err)
		}
	})
}

func freeUDP(t *testing.T) uint16 {
	t.Helper()
	c, err := net.ListenUDP("udp", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	return uint16(c.LocalAddr().(*net.UDPAddr).Port)
}

func TestWireGuardPeersAreAnnouncedWhileTheyAreThere(t *testing.T) {
	t.Parallel()
	s, mesh, store := newPeerWorld(t)
	port := freeUDP(t)
	router := wireguard.NewPrivateKey()
	entry := func(name, prefix string) conf.WireGuard {
		return conf.WireGuard{Name: name, Port: port, Tunnel: conf.Tunnel{MTU: wireguard.DefaultMTU}, Prefixes: []netip.Prefix{netip.MustParsePrefix(prefix)}}
	}
	r30, phone := entry("r30", "192.168.30.0/24"), entry("phone", "192.168.10.7/32")
	r30.PublicKey = router.Public()
	want := Desired{Announce: []core.Route{{Prefix: netip.MustParsePrefix("192.168.10.0/24")}}, WireGuard: []conf.WireGuard{r30, phone}}
	if err := s.Apply(t.Context(), want); err != nil {
		t.Fatal(err)
	}
	if got := mesh.announced(); got != "192.168.10.0/24" {
		t.Errorf("announced %q before any handshake", got)
	}

	gateway, err := PortKey(store, port)
	if err != nil {
		t.Fatal(err)
	}
	newPeer(t, "pmt-r30", router, gateway.Public(), port)
	mesh.await(t, "router calls", func() bool { return mesh.announced() == "192.168.10.0/24 192.168.30.0/24" })

	// The phone's keys are made here. Its address is in a network that is announced anyway.
	key, err := PeerKey(store, "phone")
	if err != nil {
		t.Fatal(err)
	}
	newPeer(t, "pmt-phone", key, gateway.Public(), port)
	mesh.await(t, "phone calls", func() bool { return strings.HasSuffix(mesh.routed(), " 192.168.30.0/24 192.168.10.7/32") })
	if got := mesh.announced(); got != "192.168.10.0/24 192.168.30.0/24" {
		t.Errorf("announced %q with a phone", got)
	}
	before := s.Status()
	for _, a := range before {
		if a.State != StateUp || a.Mode != ModeWireGuard || !a.Peer.IsValid() || a.PublicKey == "" {
			t.Errorf("status %+v", a)
		}
	}

	// Another peer comes and the phone goes; the router notices nothing.
	want.WireGuard = []conf.WireGuard{r30, entry("laptop", "192.168.10.8/32")}
	if err := s.Apply(t.Context(), want); err != nil {
		t.Fatal(err)
	}
	after := s.Status()
	if len(after) != 2 || after[0].State != StateUp || !after[0].Since.Equal(before[0].Since) || after[1].Name != "laptop" || after[1].State != StateConnecting {
		t.Errorf("status %+v after a change of another peer", after)
	}
	if got := mesh.announced(); got != "192.168.10.0/24 192.168.30.0/24" {
		t.Errorf("announced %q after a change of another peer", got)
	}

	// A prefix that is not granted changes nothing.
	foreign := want
	foreign.WireGuard = []conf.WireGuard{entry("laptop", "172.16.0.0/24")}
	if err := s.Apply(t.Context(), foreign); err == nil || !strings.HasPrefix(err.Error(), "wireguard laptop: ") {
		t.Errorf("a prefix that is not granted: %v", err)
	}
	if got := s.Status(); len(got) != 2 || got[0].State != StateUp {
		t.Errorf("status %+v after a refused change", got)
	}

	restarted := mustRestart(t, s)
	if got := restarted.Status()[0].Peer; got != before[0].Peer {
		t.Errorf("after a restart the gateway contacts %v, want %v", got, before[0].Peer)
	}
	testwait.True(t, "the router is up again", func() bool { return restarted.Status()[0].State == StateUp })
}

func TestWireGuardPeersThatCannotStartAreDownWithBestEffort(t *testing.T) {
	t.Parallel()
	s, _, store := newPeerWorld(t)
	taken, err := net.ListenUDP("udp", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	if err := store.Save(peerKeyFile("keyless"), []byte("damaged")); err != nil {
		t.Fatal(err)
	}
	entry := func(name, prefix string) conf.WireGuard {
		port := uint16(taken.LocalAddr().(*net.UDPAddr).Port)
		return conf.WireGuard{Name: name, Port: port, Tunnel: conf.Tunnel{MTU: wireguard.DefaultMTU}, Prefixes: []netip.Prefix{netip.MustParsePrefix(prefix)}}
	}
	if err := s.Apply(t.Context(), Desired{WireGuard: []conf.WireGuard{entry("phone", "192.168.10.7/32"), entry("keyless", "192.168.10.8/32")}, BestEffort: true}); err != nil {
		t.Fatal(err)
	}
	if got := s.Status(); len(got) != 2 || !strings.Contains(got[0].LastError, "in use") || !strings.Contains(got[1].LastError, peerKeyFile("keyless")) {
		t.Errorf("status %+v", got)
	}
	taken.Close()
	testwait.True(t, "the port is opened", func() bool { return s.Status()[0].State == StateConnecting })
}

func TestWireGuardPortThatIsInUseLeavesAllAsItWas(t *testing.T) {
	t.Parallel()
	s, _, _ := newPeerWorld(t)
	entry := func(name string, port uint16, host byte) conf.WireGuard {
		address := binary.BigEndian.AppendUint32(nil, 0xC0A80A00|uint32(host))
		return conf.WireGuard{Name: name, Port: port, Tunnel: conf.Tunnel{MTU: wireguard.DefaultMTU}, Prefixes: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte(address)), 32)}}
	}
	taken, err := net.ListenUDP("udp", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	good := Desired{Announce: []core.Route{}, WireGuard: []conf.WireGuard{entry("one", freeUDP(t), 1)}}
	if err := s.Apply(t.Context(), good); err != nil {
		t.Fatal(err)
	}
	bad := good
	bad.WireGuard = []conf.WireGuard{entry("one", good.WireGuard[0].Port, 3), entry("two", uint16(taken.LocalAddr().(*net.UDPAddr).Port), 2)}
	if err := s.Apply(t.Context(), bad); err == nil || !strings.HasPrefix(err.Error(), "wireguard two: ") {
		t.Errorf("a port that is in use: %v", err)
	}
	if got := s.Status(); len(got) != 1 || got[0].Prefixes[0] != good.WireGuard[0].Prefixes[0] {
		t.Errorf("status %+v after a refused change", got)
	}
}

func TestRoutersAndPhonesGetTheirPacketsFromTheShaper(t *testing.T) {
	t.Parallel()
	var readers atomic.Int32
	w := newWorld(t)
	w.set.cfg.PeerDevice = func(string, int) tun.Device { return newPipe() }
	w.set.cfg.Shape = func(read core.ReadFunc) core.ReadFunc {
		var once sync.Once
		return func(bufs [][]byte, sizes []int, offset int) (int, error) {
			once.Do(func() { readers.Add(1) })
			return read(bufs, sizes, offset)
		}
	}
	w.mustApply(t, Desired{
		OpenVPN: []conf.OpenVPN{newEntry(t, "r30", "192.168.30.0/24", 1)},
		WireGuard: []conf.WireGuard{{
			Name: "phone", Port: freeUDP(t), Tunnel: conf.Tunnel{MTU: wireguard.DefaultMTU}, Prefixes: []netip.Prefix{netip.MustParsePrefix("192.168.10.7/32")},
		}},
	})
	testwait.True(t, "both endpoints read through the shaper", func() bool { return readers.Load() == 2 })
}
