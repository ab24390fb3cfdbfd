// Package natboxtest tests what sockets behind each kind of NAT must see. Every emulated network that has such NATs runs
// the same test, so that a result from one network also holds in the others.
package natboxtest

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/emulation/natbox"
)

// Build makes a network, and returns a function that opens a UDP socket on one of its hosts. The hosts "a" and "neighbour"
// share a LAN behind the given NATs, the outermost NAT first. The hosts "b" and "c" are outside of all NATs.
type Build func(t *testing.T, nats []natbox.Options) (listen func(host string, port uint16) net.PacketConn)

// The ports in use. A NAT that cannot or does not keep a port chooses odd ports from 49153, and even ports from 49152.
const (
	portA       = 4000
	portB       = 1001
	portOtherB  = 1002
	portC       = 1001
	firstChosen = 49152
)

// row is the expected behaviour of one kind of NAT. The test has four parts:
//
//  1. "a" sends to the first port of "b", which reveals the public port of "a".
//  2. "c" and both ports of "b" send to that public port. Which datagrams arrive shows the filtering.
//  3. "a" sends from the same socket to the other port of "b" and to "c". The public ports show the mapping.
//  4. "neighbour" sends from the same local port as "a", which shows the choice of ports, and then tests hairpinning.
type row struct {
	name string
	nats []natbox.Options
	// seen are the public ports of "a", as the two ports of "b" and "c" see them.
	seen [3]uint16
	// otherPort and otherHost say whether the other port of "b", and "c", reach "a" before "a" has sent to them.
	otherPort, otherHost bool
	// neighbour is the public port of "neighbour", whose socket has the same local port as the socket of "a".
	neighbour uint16
	// hairpin says whether "a" and "neighbour" reach each other at their public ports.
	hairpin bool
}

var rows = []row{
	{
		name: "endpoint-independent", nats: []natbox.Options{{Filtering: natbox.EndpointIndependent}},
		seen: [3]uint16{portA, portA, portA}, otherPort: true, otherHost: true, neighbour: firstChosen,
	},
	{
		name: "address-restricted", nats: []natbox.Options{{Filtering: natbox.AddressDependent}},
		seen: [3]uint16{portA, portA, portA}, otherPort: true, neighbour: firstChosen,
	},
	{
		name: "port-restricted", nats: []natbox.Options{{}},
		seen: [3]uint16{portA, portA, portA}, neighbour: firstChosen,
	},
	{
		name: "port-restricted with hairpin", nats: []natbox.Options{{Hairpin: true}},
		seen: [3]uint16{portA, portA, portA}, neighbour: firstChosen, hairpin: true,
	},
	{
		name: "a port for each address", nats: []natbox.Options{{Mapping: natbox.AddressDependent}},
		seen: [3]uint16{portA, portA, firstChosen}, neighbour: firstChosen + 2,
	},
	{
		name: "symmetric", nats: []natbox.Options{{Mapping: natbox.AddressAndPortDependent}},
		seen: [3]uint16{portA, firstChosen, firstChosen + 2}, neighbour: firstChosen + 4,
	},
	{
		name: "symmetric and open, ports never kept",
		nats: []natbox.Options{{Mapping: natbox.AddressAndPortDependent, Filtering: natbox.EndpointIndependent, Ports: natbox.ChangePorts}},
		seen: [3]uint16{firstChosen, firstChosen + 2, firstChosen + 4}, otherPort: true, otherHost: true, neighbour: firstChosen + 6,
	},
	{
		name: "symmetric behind endpoint-independent",
		nats: []natbox.Options{{Filtering: natbox.EndpointIndependent}, {Mapping: natbox.AddressAndPortDependent}},
		seen: [3]uint16{portA, firstChosen, firstChosen + 2}, neighbour: firstChosen + 4,
	},
	{
		name: "address-restricted behind address-restricted",
		nats: []natbox.Options{{Filtering: natbox.AddressDependent}, {Filtering: natbox.AddressDependent}},
		seen: [3]uint16{portA, portA, portA}, otherPort: true, neighbour: firstChosen,
	},
}

// Run checks every kind in a network of its own.
func Run(t *testing.T, build Build) {
	for _, r := range rows {
		t.Run(r.name, func(t *testing.T) { r.check(t, build(t, r.nats)) })
	}
}

// check tests the filtering, and then the mapping, of the NATs in a network.
func (r row) check(t *testing.T, listen func(string, uint16) net.PacketConn) {
	a, b, other, c := listen("a", portA), listen("b", portB), listen("b", portOtherB), listen("c", portC)
	defer a.Close()
	defer b.Close()
	defer other.Close()
	defer c.Close()
	seen := pass(t, a, b, address(b), "to b")
	// A datagram that wrongly passes the filter arrives before the next expected datagram, which makes pass fail.
	for _, s := range []struct {
		name   string
		socket net.PacketConn
		enters bool
	}{{"c", c, r.otherHost}, {"another port of b", other, r.otherPort}, {"b", b, true}} {
		if !s.enters {
			send(t, s.socket, seen, "not to come in: from "+s.name)
			continue
		}
		if from := pass(t, s.socket, a, seen, "from "+s.name); from != address(s.socket) {
			t.Errorf("the answer of %s came from %v, want %v", s.name, from, address(s.socket))
		}
	}
	got := [3]uint16{seen.Port(), pass(t, a, other, address(other), "to b").Port(), pass(t, a, c, address(c), "to c").Port()}
	if got != r.seen {
		t.Errorf("a is seen at ports %d, want %d", got, r.seen)
	}
	r.checkNeighbour(t, listen("neighbour", portA), a, b, seen)
}

// checkNeighbour tests the public port of "neighbour", and hairpinning. seen is the public address of "a".
func (r row) checkNeighbour(t *testing.T, neighbour, a, b net.PacketConn, seen netip.AddrPort) {
	defer neighbour.Close()
	public := pass(t, neighbour, b, address(b), "to b")
	if public.Port() != r.neighbour || public.Addr() != seen.Addr() {
		t.Errorf("neighbour is seen as %v, want port %d of %v", public, r.neighbour, seen.Addr())
	}
	send(t, a, public, "opens the filter, comes in nowhere yet")
	if !r.hairpin {
		send(t, neighbour, seen, "not to come in: from neighbour")
		pass(t, b, a, seen, "from b") // This fails if the datagram of "neighbour" has arrived first.
		return
	}
	if from := pass(t, neighbour, a, seen, "from neighbour"); from != public {
		t.Errorf("neighbour came from %v, want %v", from, public)
	}
}

func address(c net.PacketConn) netip.AddrPort {
	a := c.LocalAddr().(*net.UDPAddr).AddrPort()
	return netip.AddrPortFrom(a.Addr().Unmap(), a.Port())
}

func send(t *testing.T, from net.PacketConn, to netip.AddrPort, text string) {
	t.Helper()
	if _, err := from.WriteTo([]byte(text), net.UDPAddrFromAddrPort(to)); err != nil {
		t.Fatal(err)
	}
}

// arrival is how long pass waits. A datagram needs less than a millisecond.
const arrival = 10 * time.Second

// pass sends a datagram to the address to, and checks that it is the next datagram to arrive at the socket at.
// It returns the source address that this socket sees.
func pass(t *testing.T, from, at net.PacketConn, to netip.AddrPort, text string) netip.AddrPort {
	t.Helper()
	send(t, from, to, text)
	if err := at.SetReadDeadline(time.Now().Add(arrival)); err != nil {
		t.Fatal(err)
	}
	b := make([]byte, 100)
	n, source, err := at.ReadFrom(b)
	if err != nil {
		t.Fatalf("%q to %v: %v", text, to, err)
	}
	if got := string(b[:n]); got != text {
		t.Fatalf("got %q, want %q", got, text)
	}
	s := source.(*net.UDPAddr).AddrPort()
	return netip.AddrPortFrom(s.Addr().Unmap(), s.Port())
}
