//go:build integration

package podshaper

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

const delay = 30 * time.Millisecond

// The node translates the first two Services to the pod b, and the others to the pod c, as kube-proxy would.
var services = []netip.Addr{
	netip.MustParseAddr("10.96.0.2"), netip.MustParseAddr("fd96::2"), netip.MustParseAddr("10.96.0.3"), netip.MustParseAddr("fd96::3"),
}

const kubeProxy = `table inet services { chain prerouting { type nat hook prerouting priority dstnat
	ip daddr 10.96.0.2 dnat ip to 10.1.2.2; ip6 daddr fd96::2 dnat ip6 to fd01:2::2
	ip daddr 10.96.0.3 dnat ip to 10.1.3.2; ip6 daddr fd96::3 dnat ip6 to fd01:3::2
}; }`

// node has the pods a, b and c. The pods b and c echo on port 7, and a has a Shaper.
type node struct {
	a, b, c *netlab.Host
	shaper  *Shaper
	dir     string
}

func addresses(h *netlab.Host) []netip.Addr { return []netip.Addr{h.Addr(), h.Addr6()} }

func must[T any](t testing.TB) func(T, error) T {
	return func(value T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return value
	}
}

func startNode(t *testing.T) *node {
	router := netlab.HostSpec{Name: "node", Forward: true, Firewall: kubeProxy}
	var topology netlab.Topology
	for i, name := range []string{"a", "b", "c"} {
		host := func(n int) []netip.Prefix {
			return []netip.Prefix{netip.MustParsePrefix(fmt.Sprintf("10.1.%d.%d/24", i+1, n)), netip.MustParsePrefix(fmt.Sprintf("fd01:%d::%d/64", i+1, n))}
		}
		topology.Nets = append(topology.Nets, netlab.Net{Name: name, Prefixes: []netip.Prefix{host(1)[0].Masked(), host(1)[1].Masked()}})
		router.Interfaces = append(router.Interfaces, netlab.Iface{Net: name, Name: "veth" + name, Addrs: host(1)})
		topology.Hosts = append(topology.Hosts, netlab.HostSpec{
			Name: name, Interfaces: []netlab.Iface{{Net: name, Name: "eth0", Addrs: host(2)}}, Gateways: []netip.Addr{host(1)[0].Addr(), host(1)[1].Addr()},
		})
	}
	topology.Hosts = append(topology.Hosts, router)
	w := netlabtest.Start(t, topology)
	n := &node{a: w.Host("a"), b: w.Host("b"), c: w.Host("c"), dir: t.TempDir()}
	echo(t, n.b)
	echo(t, n.c)
	if err := os.Symlink(namespaceOf(t, n.a), filepath.Join(n.dir, "cni-a")); err != nil {
		t.Fatal(err)
	}
	err := inNamespace(namespaceOf(t, w.Host("node")), func() (err error) { // where the agent runs
		n.shaper, err = NewNamespaces(n.dir).Attach(addresses(n.a))
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.close(t) })
	return n
}

// namespaceOf returns a file that is the network namespace of a host.
func namespaceOf(t testing.TB, h *netlab.Host) string {
	conn := must[net.PacketConn](t)(h.ListenPacket(t.Context(), "udp", ":0")).(*net.UDPConn)
	defer conn.Close()
	socket := must[*os.File](t)(conn.File())
	defer socket.Close()
	namespace := os.NewFile(uintptr(must[int](t)(unix.IoctlRetInt(int(socket.Fd()), unix.SIOCGSKNS))), "netns")
	t.Cleanup(func() { namespace.Close() })
	return fmt.Sprint("/proc/self/fd/", namespace.Fd())
}

func (n *node) close(t *testing.T) {
	if n.shaper != nil {
		if err := n.shaper.Close(); err != nil {
			t.Error(err)
		}
		n.shaper = nil
	}
}

// set makes b the only peer of a.
func (n *node) set(t *testing.T, link planet.Link) {
	n.setRules(t, Rules{Peers: []Peer{{Addresses: addresses(n.b), Link: link}}, Services: services})
}

func (n *node) setRules(t *testing.T, rules Rules) {
	if err := n.shaper.Set(rules); err != nil {
		t.Fatal(err)
	}
}

func echo(t *testing.T, h *netlab.Host) {
	datagrams := must[net.PacketConn](t)(h.ListenPacket(t.Context(), "udp", ":7"))
	streams := must[net.Listener](t)(h.Listen(t.Context(), "tcp", ":7"))
	t.Cleanup(func() { datagrams.Close(); streams.Close() })
	go func() {
		for buf := make([]byte, 1<<16); ; {
			size, from, err := datagrams.ReadFrom(buf)
			if err != nil {
				return
			}
			_, _ = datagrams.WriteTo(buf[:size], from)
		}
	}()
	go func() {
		for {
			conn, err := streams.Accept()
			if err != nil {
				return
			}
			go func() { _, _ = io.Copy(conn, conn); conn.Close() }()
		}
	}()
}

func (n *node) dial(t *testing.T, network string, to netip.Addr) net.Conn {
	conn := must[net.Conn](t)(n.a.Dial(t.Context(), network, netip.AddrPortFrom(to, 7).String()))
	t.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(testwait.Deadline))
	return conn
}

func roundTrip(t *testing.T, conn net.Conn, size int) time.Duration {
	t.Helper()
	began := time.Now()
	go func() { _, _ = conn.Write(make([]byte, size)) }()
	if _, err := io.ReadFull(conn, make([]byte, size)); err != nil {
		t.Fatalf("%d bytes to %s: %v", size, conn.RemoteAddr(), err)
	}
	return time.Since(began)
}

func TestEachPacketOfAPeerIsDelayedOnce(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	n.set(t, planet.Link{Delay: delay})
	for _, to := range append(addresses(n.b), services[:2]...) {
		for size, packets := range map[int]uint64{100: 1, 4000: 3} {
			before := n.shaper.Counters().Delivered
			rtt := roundTrip(t, n.dial(t, "udp", to), size)
			if delayed := n.shaper.Counters().Delivered - before; rtt < delay || delayed != packets {
				t.Errorf("%d bytes to %s: RTT %v, %d packets delayed; want at least %v, and %d", size, to, rtt, delayed, delay, packets)
			}
		}
	}
	for _, to := range append(addresses(n.b), services[:2]...) {
		conn := n.dial(t, "tcp", to)
		if rtt := roundTrip(t, conn, 1); rtt < delay {
			t.Errorf("TCP to %s: RTT %v, want at least %v", to, rtt, delay)
		}
		roundTrip(t, conn, 100_000)
	}
}

func TestPingShowsTheDelay(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	n.set(t, planet.Link{Delay: delay})
	for _, to := range addresses(n.b) {
		out := must[string](t)(n.a.Run(t.Context(), "ping", "-c", "1", "-w", "60", to.String()))
		ms := must[float64](t)(strconv.ParseFloat(regexp.MustCompile(`time=(\S+)`).FindStringSubmatch(out)[1], 64))
		if ms < 1000*delay.Seconds() {
			t.Errorf("want at least %v:\n%s", delay, out)
		}
	}
}

func TestPartitionSparesOtherPodsAndTheirServices(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	n.set(t, planet.Link{Loss: 1})
	cut := n.dial(t, "udp", services[0])
	must[int](t)(cut.Write([]byte("lost")))
	for _, to := range append(addresses(n.c), services[2:]...) {
		roundTrip(t, n.dial(t, "udp", to), 100)
		roundTrip(t, n.dial(t, "tcp", to), 100)
	}
	_ = cut.SetDeadline(time.Now().Add(100 * time.Millisecond))
	if _, err := cut.Read(make([]byte, 9)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a reply of the peer passed the partition: %v", err)
	}
	if c := n.shaper.Counters(); c != (Counters{}) {
		t.Errorf("counters %+v: other pods' packets and a link's loss do not count", c)
	}
	n.set(t, planet.Link{})
	roundTrip(t, n.dial(t, "udp", services[0]), 100)
}

func TestRateLimitsATransfer(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	n.set(t, planet.Link{Rate: 8_000_000})
	if took := roundTrip(t, n.dial(t, "tcp", n.b.Addr()), 100_000); took < 100*time.Millisecond {
		t.Errorf("100 kB at 8 Mbit/s took %v", took)
	}
}

func TestHostRateLimitsAllPeersTogether(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	const rate, size = 8_000_000, 50_000
	peers, targets := []Peer{{Addresses: addresses(n.b), Remote: true}, {Addresses: addresses(n.c), Remote: true}}, []netip.Addr{n.b.Addr(), n.c.Addr6(), services[1], services[2]}
	for _, rules := range []Rules{
		{Upload: rate}, {Download: rate},
		{Bottleneck: NewBottleneck(planetapi.Rates{Upload: rate})}, {Bottleneck: NewBottleneck(planetapi.Rates{Download: rate})},
	} {
		rules.Peers, rules.Services = peers, services
		n.setRules(t, rules)
		began := time.Now()
		var conns []net.Conn
		for _, to := range targets {
			conns = append(conns, n.dial(t, "tcp", to))
		}
		for _, conn := range conns {
			go func() { _, _ = conn.Write(make([]byte, size)) }()
		}
		for _, conn := range conns {
			must[int](t)(io.ReadFull(conn, make([]byte, size)))
		}
		if took, least := time.Since(began), 200*time.Millisecond; took < least {
			t.Errorf("%+v: 200 kB took %v, want at least %v", rules, took, least)
		}
	}
}

func TestNATMapsAndFiltersByItsType(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	// send returns the source that the receiver sees, or nil if the datagram does not arrive.
	send := func(from, to net.PacketConn, address net.Addr, expected bool) net.Addr {
		must[int](t)(from.WriteTo([]byte("hello"), address))
		wait := 100 * time.Millisecond
		if expected {
			wait = testwait.Deadline
		}
		_ = to.SetReadDeadline(time.Now().Add(wait))
		_, source, err := to.ReadFrom(make([]byte, 9))
		if (err == nil) != expected {
			t.Fatalf("%v to %v behind %v: %v", from.LocalAddr(), address, n.shaper.rules.Load().nat.options, err)
		}
		return source
	}
	for kind, want := range map[string]struct{ otherHost, otherPort, oneMapping bool }{
		"full-cone": {true, true, true}, "restricted-cone": {false, true, true}, "port-restricted-cone": {false, false, true}, "symmetric": {},
	} {
		rules := Rules{Peers: []Peer{{Addresses: addresses(n.b)}, {Addresses: addresses(n.c)}}, Services: services, NAT: natOfType(t, kind)}
		n.setRules(t, rules)
		inside, server, other := listenUDP(t, n.a), listenUDP(t, n.b), listenUDP(t, n.c)
		public := send(inside, server, server.LocalAddr(), true)
		n.setRules(t, rules) // keeps the mappings
		send(server, inside, public, true)
		send(server, inside, inside.LocalAddr(), false)
		send(listenUDP(t, n.b), inside, public, want.otherPort)
		send(other, inside, public, want.otherHost)
		if second := send(inside, other, other.LocalAddr(), true); (second.String() == public.String()) != want.oneMapping {
			t.Errorf("%s: mapped to %v and %v", kind, public, second)
		}
		roundTrip(t, n.dial(t, "udp", n.b.Addr()), 4000)
		roundTrip(t, n.dial(t, "tcp", services[0]), 100_000)
	}
}

// The pods a and b learn their public endpoints at c, and then send to each other (RFC 5128, section 3.3).
func TestHolePunchingDependsOnTheTypesOfBothNATs(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	second := must[*Shaper](t)(attach(namespaceOf(t, n.b), addresses(n.b)))
	defer second.Close()
	types := []string{"full-cone", "restricted-cone", "port-restricted-cone", "symmetric"}
	impossible := map[[2]string]bool{{"port-restricted-cone", "symmetric"}: true, {"symmetric", "symmetric"}: true}
	everyPod := []Peer{{Addresses: addresses(n.a)}, {Addresses: addresses(n.b)}, {Addresses: addresses(n.c)}}
	for i, typeA := range types {
		for _, typeB := range types[i:] {
			n.setRules(t, Rules{Peers: everyPod[1:], NAT: natOfType(t, typeA)})
			if err := second.Set(Rules{Peers: []Peer{everyPod[0], everyPod[2]}, NAT: natOfType(t, typeB)}); err != nil {
				t.Fatal(err)
			}
			punch := newPunch(t, listenUDP(t, n.c), listenUDP(t, n.a), listenUDP(t, n.b))
			if !impossible[[2]string{typeA, typeB}] {
				testwait.True(t, typeA+" reaches "+typeB, punch)
				continue
			}
			for range 3 {
				if punch() {
					t.Errorf("%s reaches %s", typeA, typeB)
				}
			}
		}
	}
}

// newPunch returns one round of hole punching, which reports whether both peers have received a datagram.
func newPunch(t *testing.T, rendezvous, a, b net.PacketConn) func() bool {
	exchange := func(from, to net.PacketConn, endpoint net.Addr, wait time.Duration) net.Addr {
		must[int](t)(from.WriteTo([]byte("hello"), endpoint))
		_ = to.SetReadDeadline(time.Now().Add(wait))
		_, source, _ := to.ReadFrom(make([]byte, 9))
		return source
	}
	publicA := exchange(a, rendezvous, rendezvous.LocalAddr(), testwait.Deadline)
	publicB := exchange(b, rendezvous, rendezvous.LocalAddr(), testwait.Deadline)
	var seenA, seenB net.Addr
	return func() bool {
		const wait = 30 * time.Millisecond
		seenA = cmp.Or(exchange(a, b, cmp.Or(seenB, publicB), wait), seenA)
		seenB = cmp.Or(exchange(b, a, cmp.Or(seenA, publicA), wait), seenB)
		return seenA != nil && seenB != nil
	}
}

func listenUDP(t *testing.T, h *netlab.Host) net.PacketConn {
	conn := must[net.PacketConn](t)(h.ListenPacket(t.Context(), "udp4", netip.AddrPortFrom(h.Addr(), 0).String()))
	t.Cleanup(func() { conn.Close() })
	return conn
}

func natOfType(t *testing.T, kind string) *natbox.Options {
	network, _, err := planetapi.Spec{Sites: []planetapi.Site{{Name: "x"}, {Name: "y"}}, NATs: []planetapi.NAT{{Type: kind, Pods: []string{"a-0"}}}}.Compile()
	if err != nil {
		t.Fatal(err)
	}
	return network.NAT("a-0-abcde", "x")
}

func TestUploadRateSparesOtherDestinations(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	n.setRules(t, Rules{Peers: []Peer{{Addresses: addresses(n.b)}}, Upload: 1000, Download: 1000})
	roundTrip(t, n.dial(t, "tcp", n.c.Addr()), 100_000)
	if c := n.shaper.Counters(); c != (Counters{}) {
		t.Errorf("counters %+v", c)
	}
}

func TestGSOPacketStaysWholeOnlyWithDelayAlone(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	sink := must[net.PacketConn](t)(n.a.ListenPacket(t.Context(), "udp", ":9"))
	defer sink.Close()
	_ = sink.SetDeadline(time.Now().Add(testwait.Deadline))
	const segments, size = 10, 1000
	for _, to := range addresses(n.a) {
		sender := must[net.Conn](t)(n.b.Dial(t.Context(), "udp", netip.AddrPortFrom(to, 9).String())).(*net.UDPConn)
		defer sender.Close()
		_ = must[syscall.RawConn](t)(sender.SyscallConn()).Control(func(fd uintptr) { _ = unix.SetsockoptInt(int(fd), unix.SOL_UDP, unix.UDP_SEGMENT, size) })
		for link, want := range map[planet.Link]uint64{{Delay: delay}: 1, {Delay: delay, Jitter: 1}: segments, {Rate: 1e9}: segments} {
			n.set(t, link)
			before := n.shaper.Counters().Delivered
			must[int](t)(sender.Write(make([]byte, segments*size)))
			for range segments {
				if got, _, err := sink.ReadFrom(make([]byte, 2*size)); got != size || err != nil {
					t.Fatalf("%v to %s: %d bytes, %v", link, to, got, err)
				}
			}
			if got := n.shaper.Counters().Delivered - before; got != want {
				t.Errorf("%v to %s: %d packets, want %d", link, to, got, want)
			}
		}
	}
}

// This test is serial, because its flood could overflow the kernel's backlog, which all namespaces share.
func TestFullQueueIsCountedAndCloseDeliversWhatIsHeld(t *testing.T) {
	n := startNode(t)
	n.set(t, planet.Link{Delay: planet.MaxDelay})
	sink := must[net.PacketConn](t)(n.a.ListenPacket(t.Context(), "udp", ":9"))
	defer sink.Close()
	sender := must[net.Conn](t)(n.b.Dial(t.Context(), "udp", netip.AddrPortFrom(n.a.Addr(), 9).String()))
	defer sender.Close()
	for sent := 0; n.shaper.Counters().Dropped == 0; sent += 1000 {
		if sent > 10*maxHeld {
			t.Fatalf("no drop after %d packets", sent)
		}
		for range 1000 {
			must[int](t)(sender.Write([]byte("held")))
		}
	}
	n.close(t)
	_ = sink.SetDeadline(time.Now().Add(planet.MaxDelay / 2))
	if _, _, err := sink.ReadFrom(make([]byte, 9)); err != nil {
		t.Errorf("held packets after Close: %v", err)
	}
	if rules := must[string](t)(n.a.Run(t.Context(), "nft", "list", "ruleset")); strings.TrimSpace(rules) != "" {
		t.Errorf("left in the pod:\n%s", rules)
	}
	roundTrip(t, n.dial(t, "udp", n.b.Addr()), 100)
}

func TestEndedPodIsNoticed(t *testing.T) {
	t.Parallel()
	n := startNode(t)
	if err := os.Remove(filepath.Join(n.dir, "cni-a")); err != nil {
		t.Fatal(err)
	}
	if err := n.shaper.Set(Rules{}); !errors.Is(err, ErrNoNamespace) {
		t.Errorf("Set: %v", err)
	}
	if _, err := NewNamespaces(n.dir).Attach(addresses(n.a)); !errors.Is(err, ErrNoNamespace) {
		t.Errorf("Attach: %v", err)
	}
}

// A child process has a copy of every socket until its exec. This test is serial, so that it copies only its own sockets.
func TestCloseFreesThePodWhileAChildProcessHasTheSockets(t *testing.T) {
	n := startNode(t)
	for _, entry := range must[[]os.DirEntry](t)(os.ReadDir("/proc/self/fd")) {
		fd := must[int](t)(strconv.Atoi(entry.Name()))
		if domain, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_DOMAIN); domain == unix.AF_NETLINK {
			defer unix.Close(must[int](t)(unix.FcntlInt(uintptr(fd), unix.F_DUPFD_CLOEXEC, 0)))
		}
	}
	n.close(t)
	n.shaper = must[*Shaper](t)(NewNamespaces(n.dir).Attach(addresses(n.a)))
}
