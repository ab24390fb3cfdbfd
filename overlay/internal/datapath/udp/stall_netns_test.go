//go:build integration && linux

package udp

import (
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"runtime"
	"slices"
	"testing"

	"golang.org/x/sys/unix"
)

// slowUplink moves the test into a network namespace with an interface that sends almost nothing and
// never drops. 192.0.2.0/24 and 2001:db8::/64 are behind it.
func slowUplink(t *testing.T) (c *Conn, loopback []*Endpoint) {
	t.Helper()
	runtime.LockOSThread() // the thread ends with the test, and its namespace with it
	if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command("sh", "-ec", `
		ip link set lo up
		ip link add slow txqueuelen 30000 type veth peer name far
		ip link set slow arp off up; ip link set far up
		ip address add 192.0.2.1/24 dev slow
		ip address add 2001:db8::1/64 dev slow nodad
		tc qdisc add dev slow root handle 1: htb default 1
		tc class add dev slow parent 1: classid 1:1 htb rate 8kbit quantum 1514`).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	c, err := Listen(netip.AddrPort{})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	for _, host := range []string{"127.0.0.1", "::1"} {
		loopback = append(loopback, EndpointOf(netip.AddrPortFrom(netip.MustParseAddr(host), c.LocalAddr().Port())))
	}
	return c, loopback
}

var fullBatch = slices.Repeat([][]byte{make([]byte, 1452)}, 44)

// mustFill sends until the buffer of a destination is full, and returns how many bytes it took.
func mustFill(t *testing.T, c *Conn, to string, o Options) (bytes int) {
	t.Helper()
	for range 1000 {
		r, err := c.Write(fullBatch, EndpointOf(netip.MustParseAddrPort(to)), o)
		if err != nil || r.Lost > 0 {
			t.Fatalf("to %s: %+v, %v", to, r, err)
		}
		if bytes += r.Taken * len(fullBatch[0]); r.Taken < len(fullBatch) {
			return bytes
		}
	}
	t.Fatalf("the buffer for %s never fills", to)
	return 0
}

// The kernel's WireGuard never waits for its socket. Here a full queue on the way to one peer must not
// hold up a probe or data to another one, which leave by another interface. A send that blocked would
// take minutes.
func TestSlowUplinkHoldsUpNobodyElse(t *testing.T) {
	c, loopback := slowUplink(t)
	readers := c.Readers()
	for i, slow := range []string{"192.0.2.2:17946", "[2001:db8::2]:17946"} {
		mustFill(t, c, slow, Options{})
		to := EndpointOf(netip.MustParseAddrPort(slow))
		if _, err := c.Send(slices.Repeat(fullBatch, 4), to); !errors.Is(err, ErrFull) {
			t.Errorf("data to %s: %v, want %v", slow, err, ErrFull)
		}
		for name, o := range map[string]Options{"a probe": {Class: Control}, "a relayed peer": {Flow: 1}} {
			if r, err := c.Write(fullBatch[:1], to, o); r != (Result{Taken: 1}) {
				t.Errorf("%s at %s: %+v, %v", name, slow, r, err)
			}
		}
		for _, class := range []Class{Control, Data, Queued} {
			if r, err := c.Write(fullBatch, loopback[i], Options{Class: class}); r != (Result{Taken: len(fullBatch)}) {
				t.Fatalf("class %d over loopback: %+v, %v", class, r, err)
			}
			for range fullBatch {
				if _, from, err := readers[i].Next(); err != nil || from.AddrPort() != loopback[i].AddrPort() {
					t.Fatalf("class %d over loopback came from %v: %v", class, from, err)
				}
			}
		}
	}
}

func TestControlHasRoomWhenAllSendSocketsAreFull(t *testing.T) {
	c, loopback := slowUplink(t)
	for n := range sendSockets + 2 {
		took := mustFill(t, c, fmt.Sprintf("192.0.2.%d:17946", 2+n), Options{Class: Queued})
		if most := classLimits[Queued].initialSize + 2*maxPayload; n < sendSockets && took > most {
			t.Errorf("peer %d has %d bytes in the queue of the interface, want at most %d", n, took, most)
		}
	}
	if err := c.SendWhole([]byte("probe"), loopback[0]); err != nil {
		t.Error(err)
	}
}
