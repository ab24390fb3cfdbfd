//go:build integration && linux

package udp

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/lab/netlab"
	"github.com/planetmesh/planetmesh/lab/netlab/netlabtest"
)

func TestMain(m *testing.M) {
	if err := netlab.Elevate(); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(m.Run())
}

// line is a world with a router between two hosts:
//
//	a eth0 ── near ── eth0 r eth1 ── far ── eth0 b
//	10.1.0.1, .11                       10.2.0.2
//	fd01::1, ::11                       fd02::2
//
// The uplink of a has the MTU uplink, the way from r to b the MTU narrow. Of the
// router's messages that say so those of IPv4 are lost.
func line(t *testing.T, uplink, narrow int) (a, b *netlab.Host, w *netlab.World) {
	t.Helper()
	addrs := func(text ...string) (out []netip.Prefix) {
		for _, s := range text {
			out = append(out, netip.MustParsePrefix(s))
		}
		return out
	}
	gateways := func(text ...string) (out []netip.Addr) {
		for _, s := range text {
			out = append(out, netip.MustParseAddr(s))
		}
		return out
	}
	w = netlabtest.Start(t, netlab.Topology{
		Nets: []netlab.Net{{Name: "near", Prefixes: addrs("10.1.0.0/24", "fd01::/64")}, {Name: "far", Prefixes: addrs("10.2.0.0/24", "fd02::/64")}},
		Hosts: []netlab.HostSpec{
			{Name: "a", Gateways: gateways("10.1.0.254", "fd01::254"), Interfaces: []netlab.Iface{
				{Net: "near", Name: "eth0", MTU: uplink, Addrs: addrs("10.1.0.1/24", "10.1.0.11/24", "fd01::1/64", "fd01::11/64")},
			}},
			{Name: "r", Forward: true, Interfaces: []netlab.Iface{
				{Net: "near", Name: "eth0", Addrs: addrs("10.1.0.254/24", "fd01::254/64")},
				{Net: "far", Name: "eth1", MTU: narrow, Addrs: addrs("10.2.0.254/24", "fd02::254/64")},
			}, Firewall: "table ip quiet { chain out { type filter hook output priority 0; icmp type destination-unreachable drop; }; }"},
			{Name: "b", Gateways: gateways("10.2.0.254", "fd02::254"), Interfaces: []netlab.Iface{
				{Net: "far", Name: "eth0", Addrs: addrs("10.2.0.2/24", "fd02::2/64")},
			}},
		},
	})
	return w.Host("a"), w.Host("b"), w
}

// got is a datagram that a conn received.
type got struct {
	b    []byte
	from *Endpoint
}

// mustListen opens a port on a host and reads from it until the end of the test.
// Errors of reading are no end.
func mustListen(t *testing.T, h *netlab.Host) (*Conn, <-chan got) {
	t.Helper()
	var c *Conn
	if err := h.Do(func() (err error) {
		c, err = Listen(netip.AddrPortFrom(netip.Addr{}, 17946))
		return err
	}); err != nil {
		t.Fatal(err)
	}
	in := make(chan got, 4096)
	var readers sync.WaitGroup
	for _, r := range c.Readers() {
		readers.Go(func() { // ends with the conn
			for {
				b, from, err := r.Next()
				switch {
				case errors.Is(err, net.ErrClosed):
					return
				case err == nil:
					in <- got{bytes.Clone(b), from}
				}
			}
		})
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
		readers.Wait()
	})
	return c, in
}

// next returns the next datagram, or false after testwait.Deadline.
func next(in <-chan got) (got, bool) {
	select {
	case g := <-in:
		return g, true
	case <-time.After(testwait.Deadline):
		return got{}, false
	}
}

// batch is as many packets as the device sends at once, of a length in bytes.
func batch(size int) (bufs [][]byte) {
	for i := range 64 {
		bufs = append(bufs, bytes.Repeat([]byte{byte(i)}, size))
	}
	return bufs
}

var farSide = []netip.AddrPort{netip.MustParseAddrPort("10.2.0.2:17946"), netip.MustParseAddrPort("[fd02::2]:17946")}

// Full packets of a mesh over an ordinary uplink are as long as 1,500 bytes allow.
// They arrive over a shorter one, too, from the first batch on.
func TestLongPacketsPassShortUplinks(t *testing.T) {
	for _, mtu := range []int{1492, 1460, 1280} {
		t.Run(fmt.Sprint(mtu), func(t *testing.T) {
			a, b, _ := line(t, mtu, 0)
			ca, _ := mustListen(t, a)
			_, in := mustListen(t, b)
			for _, to := range farSide {
				e := EndpointOf(to)
				for round := range 3 {
					if n, err := ca.Send(batch(1452), e); n != 64 || err != nil {
						t.Fatalf("batch %d to %v: %d of 64 sent: %v", round, to, n, err)
					}
					mustArrive(t, in, 1452)
				}
			}
		})
	}
}

// 46 datagrams of 1,424 bytes, the full packets of an uplink with MTU 1460, fit into one UDP message. With its headers,
// that message is too long for the segmentation offload of an interface.
func TestFullBatchesKeepSegmentationOffload(t *testing.T) {
	a, b, _ := line(t, 0, 0)
	ca, _ := mustListen(t, a)
	_, in := mustListen(t, b)
	for _, to := range farSide {
		before := transmitted(t, a)
		if n, err := ca.Send(batch(1424), EndpointOf(to)); n != 64 || err != nil {
			t.Fatalf("to %v: %d of 64 sent: %v", to, n, err)
		}
		mustArrive(t, in, 1424)
		if n := transmitted(t, a) - before; n == 0 || n >= 46 { // two messages, and neighbour discovery
			t.Errorf("to %v: the interface got 64 datagrams in %d packets", to, n)
		}
	}
}

// transmitted is the packet counter of eth0. A veth interface counts an offloaded message once.
func transmitted(t *testing.T, h *netlab.Host) int {
	t.Helper()
	var links []struct {
		Stats64 struct{ TX struct{ Packets int } }
	}
	out, err := h.Run(t.Context(), "ip", "-json", "-stats", "link", "show", "eth0")
	if err == nil {
		err = json.Unmarshal([]byte(out), &links)
	}
	if err != nil || len(links) != 1 {
		t.Fatalf("%v: %s", err, out)
	}
	return links[0].Stats64.TX.Packets
}

func mustArrive(t *testing.T, in <-chan got, size int) {
	t.Helper()
	for i := range 64 {
		g, ok := next(in)
		if !ok || len(g.b) != size || g.b[0] != byte(i) {
			t.Fatalf("packet %d of %d bytes: arrived %t, %d bytes", i, size, ok, len(g.b))
		}
	}
}

// A narrow line is no obstacle, whether its router says so or not, and neither is
// what the kernel has learnt of it. Who measures is told the truth.
func TestLongPacketsPassNarrowLines(t *testing.T) {
	a, b, w := line(t, 0, 1300)
	ca, _ := mustListen(t, a)
	_, in := mustListen(t, b)
	for _, to := range farSide {
		if err := ca.SendWhole(make([]byte, 1452), EndpointOf(to)); err != nil {
			t.Fatal(err)
		}
		if err := ca.SendWhole(make([]byte, 1500), EndpointOf(to)); !errors.Is(err, unix.EMSGSIZE) {
			t.Errorf("whole packet above the uplink's MTU to %v: %v", to, err)
		}
		if err := ca.SendWhole([]byte("end"), EndpointOf(to)); err != nil {
			t.Fatal(err)
		}
		if g, ok := next(in); !ok || string(g.b) != "end" {
			t.Fatalf("a whole packet passed a line that is too narrow: %d bytes, %t", len(g.b), ok)
		}
		e := EndpointOf(to)
		if to.Addr().Is6() { // the router has said it by now: to nobody else would it matter
			mustLearn(t, a, to.Addr())
		}
		if n, err := ca.Send(batch(1452), e); n != 64 || err != nil {
			t.Fatalf("to %v: %d of 64 sent: %v", to, n, err)
		}
		mustArrive(t, in, 1452)
	}
	// Somebody else makes the kernel learn a path MTU of IPv4.
	if _, err := w.Host("r").Run(t.Context(), "nft", "flush", "ruleset"); err != nil {
		t.Fatal(err)
	}
	_, _ = a.Run(t.Context(), "ping", "-c1", "-W1", "-Mdo", "-s1400", "10.2.0.2") // fails: that is the point
	mustLearn(t, a, farSide[0].Addr())
	e := EndpointOf(farSide[0])
	for range 2 {
		if n, err := ca.Send(batch(1452), e); n != 64 || err != nil {
			t.Fatalf("with a path MTU: %d of 64 sent: %v", n, err)
		}
		mustArrive(t, in, 1452)
	}
}

// mustLearn waits until the kernel of a host knows a path MTU to an address.
func mustLearn(t *testing.T, h *netlab.Host, to netip.Addr) {
	t.Helper()
	ctx := testwait.Context(t)
	for {
		text, err := h.Run(ctx, "ip", "route", "get", to.String())
		if err != nil {
			t.Fatalf("no path MTU to %v was learnt: %v", to, err)
		}
		if bytes.Contains([]byte(text), []byte("mtu 1300")) {
			return
		}
	}
}

// Answers leave from the address that was asked as long as the host has it, from
// another one at once when it has not, and from it again when it is back.
func TestAnswersFollowAnAddressThatComesAndGoes(t *testing.T) {
	a, b, _ := line(t, 0, 0)
	ca, ina := mustListen(t, a)
	cb, inb := mustListen(t, b)
	for _, row := range []struct{ asked, other, length, to string }{
		{"10.1.0.11", "10.1.0.1", "/24", "10.2.0.2"}, {"fd01::11", "fd01::1", "/64", "fd02::2"},
	} {
		ask := func() *Endpoint {
			t.Helper()
			if _, err := cb.Send([][]byte{[]byte("ask")}, EndpointOf(netip.AddrPortFrom(netip.MustParseAddr(row.asked), 17946))); err != nil {
				t.Fatal(err)
			}
			g, ok := next(ina)
			if !ok || g.from.SrcIP().String() != row.asked {
				t.Fatalf("asked %s: arrived %t, %+v", row.asked, ok, g.from)
			}
			return g.from
		}
		answer := func(e *Endpoint, want string) {
			t.Helper()
			if n, err := ca.Send(batch(100), e); n != 64 || err != nil {
				t.Fatalf("%d of 64 answers sent: %v", n, err)
			}
			for range 64 {
				if g, ok := next(inb); !ok || g.from.DstIP().String() != want {
					t.Fatalf("asked %s, want an answer from %s: arrived %t, %+v", row.asked, want, ok, g.from)
				}
			}
		}
		e := ask()
		answer(e, row.asked)
		mustIP(t, a, "address", "del", row.asked+row.length, "dev", "eth0")
		answer(e, row.other)
		answer(e, row.other)
		netlabtest.AddAddress(t, a, "eth0", row.asked+row.length)
		answer(ask(), row.asked)
	}
}

func mustIP(t *testing.T, h *netlab.Host, args ...string) {
	t.Helper()
	if _, err := h.Run(t.Context(), "ip", args...); err != nil {
		t.Fatal(err)
	}
}

// An administrator may end connections of a port (ss -K). Ours goes on, on the same port.
func TestPortSurvivesAnAbort(t *testing.T) {
	a, b, _ := line(t, 0, 0)
	ca, _ := mustListen(t, a)
	_, in := mustListen(t, b)
	for range 3 {
		if _, err := b.Run(t.Context(), "ss", "-K", "-u", "-a", "sport", "=", ":17946"); err != nil {
			t.Fatal(err)
		}
		for _, to := range farSide {
			if _, err := ca.Send([][]byte{[]byte("still there?")}, EndpointOf(to)); err != nil {
				t.Fatal(err)
			}
			if g, ok := next(in); !ok || string(g.b) != "still there?" {
				t.Fatalf("to %v after an abort: arrived %t, %q", to, ok, g.b)
			}
		}
	}
}

// Not every kernel cuts datagrams for an interface that cannot compute checksums;
// those that do not say EIO. Nothing is lost either way.
func TestInterfaceWithoutChecksums(t *testing.T) {
	a, b, _ := line(t, 0, 0)
	if err := a.Do(func() error { return noChecksums("eth0") }); err != nil {
		t.Fatal(err)
	}
	ca, _ := mustListen(t, a)
	_, in := mustListen(t, b)
	for _, to := range farSide {
		e := EndpointOf(to)
		for range 2 {
			if n, err := ca.Send(batch(1400), e); n != 64 || err != nil {
				t.Fatalf("to %v: %d of 64 sent: %v", to, n, err)
			}
			mustArrive(t, in, 1400)
		}
	}
}

// noChecksums is what "ethtool -K INTERFACE tx off" does: ETHTOOL_STXCSUM of
// linux/ethtool.h, in a struct ifreq whose data points to a struct ethtool_value.
func noChecksums(name string) error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(fd) }() // nothing depends on it
	value := struct{ cmd, data uint32 }{cmd: 0x17}
	request := struct {
		name [unix.IFNAMSIZ]byte
		data unsafe.Pointer
		_    [16]byte
	}{data: unsafe.Pointer(&value)}
	copy(request.name[:], name)
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(fd), unix.SIOCETHTOOL, uintptr(unsafe.Pointer(&request))); errno != 0 {
		return errno
	}
	return nil
}
