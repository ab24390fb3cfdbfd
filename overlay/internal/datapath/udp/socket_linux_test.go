package udp

import (
	"errors"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// setOffload switches segmentation on, if the system has it, or off. Call it before
// anything is sent.
func setOffload(b *Bind, on bool) {
	for _, s := range b.open.Load().sockets() {
		if !on {
			s.maxSegment = 0
		}
	}
}

// On a host with several addresses an answer leaves from the one that was asked.
func TestAnswersLeaveFromTheAddressThatWasAsked(t *testing.T) {
	a, b := newPort(t, New()), newPort(t, New())
	for _, host := range []string{"127.0.0.7", "127.0.0.8", "::1"} {
		if err := a.Send([][]byte{[]byte("ask")}, b.at(host)); err != nil {
			t.Fatal(err)
		}
		asked := b.next(t).from
		if asked.SrcIP() != netip.MustParseAddr(host) || asked.SrcToString() != host {
			t.Errorf("asked at %s, learnt %v", host, asked.SrcIP())
		}
		if err := b.Send([][]byte{[]byte("answer"), []byte("answer"), []byte("end")}, asked); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			if from := a.next(t).from.(*Endpoint).AddrPort(); from != b.at(host).AddrPort() {
				t.Errorf("asked %s, answered by %v", host, from)
			}
		}
	}
}

// An address that is no longer ours is no reason not to answer, not even once.
func TestSourceThatIsGoneIsLeftOut(t *testing.T) {
	a, b := newPort(t, New()), newPort(t, New())
	for host, source := range map[string]string{"127.0.0.1": "192.0.2.77", "::1": "2001:db8::77"} {
		gone := NewEndpoint(a.at(host).AddrPort(), netip.MustParseAddr(source))
		for _, want := range []string{"first", "second"} {
			if err := b.Send([][]byte{[]byte(want), []byte(want)}, gone); err != nil {
				t.Fatalf("%s answer from %s: %v", want, source, err)
			}
			for range 2 {
				if got := a.next(t); got.b != want || got.from.DstIP() != netip.MustParseAddr(host) {
					t.Errorf("%q from %v, want %q from %s", got.b, got.from.DstIP(), want, host)
				}
			}
		}
	}
}

// Memory that was used for an address is used for another one. What the library's
// bind sends here to 2001:db8:1::1 goes to 2001:db8:ffff::1.
func TestAddressesDoNotMix(t *testing.T) {
	w := newWriter()
	for _, text := range []string{"[2001:db8:ffff::1]:1", "192.0.2.1:2", "[2001:db8:1::1]:3", "198.51.100.2:4", "192.0.2.1:5", "[fe80::1%1]:6", "[2001:db8::]:7"} {
		want := netip.MustParseAddrPort(text)
		w.v6 = want.Addr().Is6()
		w.setDestination(EndpointOf(want))
		r := &Reader{}
		if got := r.endpoint(&w.name, netip.Addr{}, 0); got.to.Port() != want.Port() || got.to.Addr().WithZone("") != want.Addr().WithZone("") || (got.scope != 0) != (want.Addr().Zone() != "") {
			t.Errorf("sent to %v, want %v", got.to, want)
		}
	}
}

// What the kernel refuses to cut goes as it is, and what it says decides what is
// tried the next time.
func TestWayAfterAnError(t *testing.T) {
	source := netip.MustParseAddr("192.0.2.1")
	whole, here := sendOptions{segment: maxPayload}, sendOptions{segment: maxPayload, source: source}
	for _, row := range []struct {
		name   string
		before sendOptions
		errnos []unix.Errno
		again  bool // after the last
		after  sendOptions
	}{
		{"no checksums", here, []unix.Errno{unix.EIO}, true, sendOptions{source: source}},
		{"segment too long", here, []unix.Errno{unix.EMSGSIZE}, true, sendOptions{segment: 1399, source: source}},
		{"the same, before Linux 6.14", whole, []unix.Errno{unix.EINVAL}, true, sendOptions{segment: 1399, segmentBeforeError: maxPayload}},
		{"source gone", here, []unix.Errno{unix.EINVAL, unix.EINVAL}, true, sendOptions{segment: maxPayload, segmentBeforeError: maxPayload}},
		{"no route from there", here, []unix.Errno{unix.ENETUNREACH}, true, whole},
		{"no route at all", whole, []unix.Errno{unix.ENETUNREACH}, false, whole},
		{"firewall", here, []unix.Errno{unix.EPERM}, false, here},
	} {
		w, again := row.before, false
		for _, errno := range row.errnos {
			again = w.fallBack(errno, w.segment >= 1400, 1400)
		}
		if again != row.again || w != row.after {
			t.Errorf("%s: again %t, %+v; want %t, %+v", row.name, again, w, row.again, row.after)
		}
	}
}

// What was refused is left out, and tried again after a while.
func TestEndpointRemembersWhatWasRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := netip.MustParseAddr("192.0.2.1")
		e := NewEndpoint(netip.MustParseAddrPort("192.0.2.2:7"), source)
		first, refused := e.options(maxPayload), sendOptions{segment: 1399}
		e.rememberRefusal(first, refused)
		time.Sleep(refusalLifetime - time.Second)
		if w := e.options(maxPayload); w != refused {
			t.Errorf("%+v, want %+v", w, refused)
		}
		time.Sleep(time.Second)
		if w := e.options(maxPayload); w != first {
			t.Errorf("after %v %+v, want %+v", refusalLifetime, w, first)
		}
		e.rememberRefusal(first, refused)
		if e.sourceRestored(); e.options(maxPayload).source != source {
			t.Error("a packet arrived at the source, and answers do not leave from there")
		}
	})
}

func TestSetMark(t *testing.T) {
	p := newPort(t, New())
	if err := p.SetMark(7); err != nil {
		if unix.Geteuid() != 0 && errors.Is(err, unix.EPERM) {
			return // right without CAP_NET_ADMIN
		}
		t.Fatal(err)
	}
	for _, s := range p.open.Load().sockets() {
		if e := s.raw.Control(func(fd uintptr) {
			if got, err := unix.GetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK); err != nil || got != 7 {
				t.Errorf("mark %d, error %v", got, err)
			}
		}); e != nil {
			t.Error(e)
		}
	}
}

// What we write by hand is what the headers of the kernel say.
func TestControlMessages(t *testing.T) {
	b := appendSegment(appendSource(make([]byte, 0, controlSize), netip.MustParseAddr("2001:db8::1")), 1234)
	messages, err := unix.ParseSocketControlMessage(b)
	if err != nil || len(messages) != 2 {
		t.Fatalf("%d messages, error %v", len(messages), err)
	}
	info := (*unix.Inet6Pktinfo)(unsafe.Pointer(&messages[0].Data[0]))
	if netip.AddrFrom16(info.Addr) != netip.MustParseAddr("2001:db8::1") || info.Ifindex != 0 {
		t.Errorf("source %+v", info)
	}
	if h := messages[1].Header; h.Level != unix.SOL_UDP || h.Type != unix.UDP_SEGMENT || *(*uint16)(unsafe.Pointer(&messages[1].Data[0])) != 1234 {
		t.Errorf("segment %+v %x", h, messages[1].Data)
	}
	four := appendSource(make([]byte, 0, controlSize), netip.MustParseAddr("192.0.2.1"))
	if got := parseControl(four); got != (ancillary{source: netip.MustParseAddr("192.0.2.1")}) {
		t.Errorf("%+v", got)
	}
	for _, odd := range []string{"0.0.0.0", "224.0.0.1", "ff02::1", "fe80::1"} {
		if source := parseControl(appendSource(make([]byte, 0, controlSize), netip.MustParseAddr(odd))).source; source.IsValid() {
			t.Errorf("answers would leave from %v", source)
		}
	}
}

// The kernel's control messages are not under a stranger's control, but reading
// them must not depend on that.
func FuzzParseControl(f *testing.F) {
	f.Add([]byte{})
	f.Add(appendSource(make([]byte, 0, controlSize), netip.MustParseAddr("192.0.2.1")))
	f.Add(appendSegment(appendSource(make([]byte, 0, controlSize), netip.MustParseAddr("2001:db8::1")), 1))
	f.Fuzz(func(t *testing.T, b []byte) {
		if got := parseControl(b); got.source.IsUnspecified() || got.segment < 0 {
			t.Errorf("%+v", got)
		}
	})
}

func TestBindBeginsABatchWithALongDatagram(t *testing.T) {
	b, want := New(), []int{10, 500, 500, 20, 600}
	receivers, port, err := b.Open(0)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	var datagrams [][]byte
	for _, size := range want {
		datagrams = append(datagrams, make([]byte, size))
	}
	err = b.Send(datagrams, EndpointOf(netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), port)))
	bufs, sizes := [][]byte{make([]byte, 1000), make([]byte, 100), make([]byte, 100)}, make([]int, 3)
	var got []int
	for err == nil && len(got) < len(want) {
		var n int
		n, err = receivers[0](bufs, sizes, make([]conn.Endpoint, 3))
		got = append(got, sizes[:n]...)
	}
	if !slices.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}

func TestTOSByteIsSentAndReceived(t *testing.T) {
	const tos = 46<<2 | ECT1
	for dscp, want := range map[bool]byte{false: ECT1, true: tos} {
		a, b := newPort(t, NewBind(Config{DSCP: dscp})), newPort(t, New())
		for _, host := range []string{"127.0.0.1", "::1"} {
			for sent, want := range map[byte]byte{tos: want, 0: 0} {
				if n, err := a.SendBatch([][]byte{{4}, {4}}, b.at(host), sent); n != 2 || err != nil {
					t.Fatalf("%d taken: %v", n, err)
				}
				for range 2 {
					if got := TOSOf(b.next(t).from); got != want {
						t.Errorf("to %s with DSCP %t: %#x arrived as %#x, want %#x", host, dscp, sent, got, want)
					}
				}
			}
		}
	}
}

// Loopback hands a segmented batch to a socket with GRO in one piece.
func TestOffloadSwitchesReachTheSocket(t *testing.T) {
	for switches, want := range map[meshtypes.Offload]int{
		{UDPGSO: meshtypes.OffloadOn, UDPGRO: meshtypes.OffloadOn}:  1,
		{UDPGSO: meshtypes.OffloadOff, UDPGRO: meshtypes.OffloadOn}: 3,
		{UDPGSO: meshtypes.OffloadOn, UDPGRO: meshtypes.OffloadOff}: 3,
	} {
		c, err := openConn(listen, netip.AddrPort{}, &Config{Offload: switches})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Send([][]byte{{1}, {2}, {3}}, EndpointOf(netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), c.LocalAddr().Port()))); err != nil {
			t.Fatal(err)
		}
		r, messages := c.Readers()[0], 0
		for range 3 {
			if _, _, err := r.Next(); err != nil {
				t.Fatal(err)
			}
			if !r.More() {
				messages += r.count
			}
		}
		if messages != want {
			t.Errorf("%+v: the batch came in %d messages, want %d", switches, messages, want)
		}
	}
}

// The send sockets share the port, and must not open it to others.
func TestPortCannotBeShared(t *testing.T) {
	p := newPort(t, New())
	for _, addr := range [][4]byte{{}, {127, 0, 0, 1}} {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		defer unix.Close(fd)
		err = errors.Join(enable(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR), unix.Bind(fd, &unix.SockaddrInet4{Port: int(p.number), Addr: addr}))
		if !errors.Is(err, unix.EADDRINUSE) {
			t.Errorf("bind to %v: %v", addr, err)
		}
	}
}
