//go:build integration && linux

package fw

import (
	"net"
	"slices"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

// A plain socket stands for WireGuard's.
func TestFramedProbeStaysAtThePort(t *testing.T) {
	if !isolated(t) {
		return
	}
	lan, _ := newWorld(t)
	const outer, inner = 17946, 40000
	mustApply(t, mustOpen(t, "pm0"), Desired{Ports: Ports{Outer: outer, Inner: inner}})
	var peer net.Conn
	if err := lan.do(func() (err error) { peer, err = net.Dial("udp4", "192.168.10.1:17946"); return err }); err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	framed := func(typ byte, tail ...byte) []byte {
		return slices.Concat([]byte{typ, 0, 0, 0, 0x80, 1}, make([]byte, 126), tail)
	}
	for port, datagrams := range map[int][][]byte{
		outer: {framed(1, make([]byte, 16)...), framed(4, make([]byte, 12)...)},
		inner: {framed(4, slices.Repeat([]byte{7}, 12)...), framed(4)[:32]}, // of a session whose index begins like a probe
	} {
		c, err := net.ListenUDP("udp4", &net.UDPAddr{Port: port})
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range datagrams {
			_, _ = peer.Write(d)
			_ = c.SetReadDeadline(time.Now().Add(testwait.Deadline))
			if n, err := c.Read(make([]byte, 2000)); n != len(d) {
				t.Errorf("type %d, %d bytes: port %d got %d bytes: %v", d[0], len(d), port, n, err)
			}
		}
		_ = c.Close()
	}
}
