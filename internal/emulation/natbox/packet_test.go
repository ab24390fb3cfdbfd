package natbox

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"testing"
)

// ipv4 is a packet with correct checksums.
func ipv4(protocol Protocol, from, to netip.Addr, body []byte) []byte {
	p := make([]byte, headerLength, headerLength+len(body))
	p[0], p[8], p[9] = 0x45, 64, byte(protocol)
	p = append(p, body...)
	binary.BigEndian.PutUint16(p[lengthAt:], uint16(len(p)))
	copy(p[fromAt:], from.AsSlice())
	copy(p[toAt:], to.AsSlice())
	binary.BigEndian.PutUint16(p[sumAt:], ^sum(p[:headerLength]))
	if at := map[Protocol]int{ICMP: 2, UDP: 6, TCP: 16}[protocol]; len(body) > at+1 {
		binary.BigEndian.PutUint16(p[headerLength+at:], ^transportSum(p))
	}
	return p
}

// transportSum is the sum under the checksum of TCP (RFC 9293, section 3.1), UDP (RFC 768) or ICMP.
func transportSum(p []byte) uint16 {
	if p[protocolAt] == byte(ICMP) {
		return sum(p[headerLength:])
	}
	pseudo := append(bytes.Clone(p[fromAt:headerLength]), 0, p[protocolAt])
	pseudo = binary.BigEndian.AppendUint16(pseudo, uint16(len(p)-headerLength))
	return sum(append(pseudo, p[headerLength:]...))
}

func ports(from, to netip.AddrPort, length int, payload string) []byte {
	b := make([]byte, length, length+len(payload))
	binary.BigEndian.PutUint16(b, from.Port())
	binary.BigEndian.PutUint16(b[2:], to.Port())
	return append(b, payload...)
}

func udp(from, to netip.AddrPort, payload string) []byte {
	return ipv4(UDP, from.Addr(), to.Addr(), ports(from, to, 8, payload))
}

func tcp(from, to netip.AddrPort, payload string) []byte {
	return ipv4(TCP, from.Addr(), to.Addr(), ports(from, to, 20, payload))
}

func echo(kind byte, from, to netip.Addr, id uint16) []byte {
	return ipv4(ICMP, from, to, append([]byte{kind, 0, 0, 0, byte(id >> 8), byte(id), 0, 1}, "ping"...))
}

// unreachablePort is what a host answers to a packet that nobody listens for.
func unreachablePort(from netip.Addr, about []byte) []byte {
	return ipv4(ICMP, from, netip.AddrFrom4([4]byte(about[fromAt:toAt])), append([]byte{unreachable, 3, 0, 0, 0, 0, 0, 0}, about[:28]...))
}

func mustPass(t *testing.T, act func([]byte) Verdict, p, want []byte) {
	t.Helper()
	if v := act(p); v != Passed || !bytes.Equal(p, want) {
		t.Errorf("verdict %d\n got %x\nwant %x", v, p, want)
	}
}

func (l *lab) packetOut(p []byte) Verdict { return l.box.PacketOut(p, l.now) }
func (l *lab) packetIn(p []byte) Verdict  { return l.box.PacketIn(p, l.now) }

// REQ-10 with it: nothing but addresses, ports and checksums changes.
func TestPacketsGetOtherEndsAndCorrectChecksums(t *testing.T) {
	a, s := inside(1, 4000), outside(1, 53)
	for _, o := range []Options{{}, {Ports: ChangePorts}} {
		l := newLab(t, o)
		seen := l.out(a, s)
		mustPass(t, l.packetOut, udp(a, s, "question"), udp(seen, s, "question"))
		mustPass(t, l.packetIn, udp(s, seen, "answer"), udp(s, a, "answer"))

		f, _ := l.box.Out(Flow{TCP, a, s}, l.now)
		mustPass(t, l.packetOut, tcp(a, s, "odd"), tcp(f.From, s, "odd"))
		mustPass(t, l.packetIn, tcp(s, f.From, ""), tcp(s, a, ""))

		f, _ = l.box.Out(Flow{ICMP, a, netip.AddrPortFrom(s.Addr(), 0)}, l.now)
		id := f.From.Port()
		mustPass(t, l.packetOut, echo(echoRequest, a.Addr(), s.Addr(), 4000), echo(echoRequest, public, s.Addr(), id))
		mustPass(t, l.packetIn, echo(echoReply, s.Addr(), public, id), echo(echoReply, s.Addr(), a.Addr(), 4000))
	}
}

func TestDatagramWithoutChecksumStaysSo(t *testing.T) {
	l := newLab(t, Options{})
	p, want := udp(inside(1, 4000), outside(1, 53), "x"), udp(netip.AddrPortFrom(public, 4000), outside(1, 53), "x")
	clear(p[headerLength+6 : headerLength+8])
	clear(want[headerLength+6 : headerLength+8])
	mustPass(t, l.packetOut, p, want)
}

// RFC 4787, REQ-12, and RFC 5508, REQ-4 to REQ-7: errors find the socket that they are about, whoever sends them, and
// the mapping stays.
func TestREQ12ErrorsAreTranslatedAndEndNothing(t *testing.T) {
	l := newLab(t, Options{Ports: ChangePorts, Hairpin: true})
	a, b, s, router := inside(1, 4000), inside(2, 5000), outside(1, 53), outside(9, 0).Addr()
	seen := l.out(a, s)
	mustPass(t, l.packetIn, unreachablePort(router, udp(seen, s, "x")), unreachablePort(router, udp(a, s, "x")))
	mustPass(t, l.packetOut, unreachablePort(a.Addr(), udp(s, a, "x")), unreachablePort(public, udp(s, seen, "x")))
	if !l.lets(s, seen, a) {
		t.Error("an error ended the mapping")
	}
	seenB := l.out(b, s)
	mustPass(t, l.packetOut, unreachablePort(b.Addr(), udp(seen, b, "x")), unreachablePort(public, udp(a, seenB, "x")))

	damaged := unreachablePort(router, udp(seen, s, "x"))
	damaged[len(damaged)-1]++
	if v := l.packetIn(damaged); v != Dropped {
		t.Errorf("RFC 5508, REQ-3: verdict %d for an error with a wrong checksum", v)
	}
}

// Of REQ-14 only this much: fragments follow the first one, which alone has ports.
func TestREQ14FragmentsFollowTheFirst(t *testing.T) {
	l := newLab(t, Options{})
	a, s := inside(1, 4000), outside(1, 53)
	first, later := udp(a, s, "first"), ipv4(UDP, a.Addr(), s.Addr(), []byte("later fragment"))
	for _, f := range []struct {
		p    []byte
		more byte
		at   byte
	}{{first, 0x20, 0}, {later, 0, 2}} {
		f.p[flagsAt], f.p[flagsAt+1] = f.more, f.at
		clear(f.p[sumAt : sumAt+2])
		binary.BigEndian.PutUint16(f.p[sumAt:], ^sum(f.p[:headerLength]))
	}
	body := bytes.Clone(later[headerLength:])
	if v := l.packetOut(bytes.Clone(later)); v != Dropped {
		t.Errorf("verdict %d for a fragment without the first", v)
	}
	for _, p := range [][]byte{first, later} {
		if v := l.packetOut(p); v != Passed || netip.AddrFrom4([4]byte(p[fromAt:toAt])) != public || sum(p[:headerLength]) != 0xffff {
			t.Errorf("verdict %d, %x", v, p)
		}
	}
	if !bytes.Equal(later[headerLength:], body) {
		t.Errorf("the later fragment has %q, want %q", later[headerLength:], body)
	}
}

func TestPacketsForTheNATItselfAreLeftToIt(t *testing.T) {
	l := newLab(t, Options{Hairpin: true})
	a, s := inside(1, 4000), outside(1, 53)
	l.out(a, s)
	l.box.Out(Flow{ICMP, a, netip.AddrPortFrom(s.Addr(), 0)}, l.now)
	own := netip.AddrPortFrom(public, 53)
	for name, c := range map[string]struct {
		act func([]byte) Verdict
		p   []byte
	}{
		"a datagram from outside": {l.packetIn, udp(s, own, "x")},
		"a datagram from inside":  {l.packetOut, udp(a, own, "x")},
		"a ping from outside":     {l.packetIn, echo(echoRequest, s.Addr(), public, 4000)},
		"a ping from inside":      {l.packetOut, echo(echoRequest, a.Addr(), public, 7)},
		"an error about its own":  {l.packetIn, unreachablePort(s.Addr(), udp(own, s, "x"))},
	} {
		before := bytes.Clone(c.p)
		if v := c.act(c.p); v != Own || !bytes.Equal(c.p, before) {
			t.Errorf("%s: verdict %d, %x became %x", name, v, before, c.p)
		}
	}
	if v := l.packetIn(udp(s, a, "x")); v != Dropped {
		t.Errorf("a datagram from outside for a private address: verdict %d", v)
	}
}

func FuzzPacket(f *testing.F) {
	a, s, seen := inside(1, 4000), outside(1, 53), netip.AddrPortFrom(public, 4000)
	for _, p := range [][]byte{
		udp(a, s, "x"), udp(s, seen, "x"), tcp(a, s, "x"), echo(echoRequest, a.Addr(), s.Addr(), 1),
		echo(echoReply, s.Addr(), public, 1), unreachablePort(s.Addr(), udp(seen, s, "x")), unreachablePort(a.Addr(), udp(s, a, "x")),
	} {
		f.Add(p)
	}
	f.Fuzz(func(t *testing.T, p []byte) {
		l := newLab(t, Options{Hairpin: true, Filtering: EndpointIndependent})
		l.out(a, s)
		for _, act := range []func([]byte) Verdict{l.packetOut, l.packetIn} {
			p := bytes.Clone(p)
			valid := len(p) >= headerLength && sum(p[:min(len(p), int(p[0]&15)*4)]) == 0xffff
			if act(p) == Passed && valid && sum(p[:int(p[0]&15)*4]) != 0xffff {
				t.Errorf("a correct checksum became a wrong one: %x", p)
			}
		}
	})
}
