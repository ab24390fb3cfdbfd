//go:build unix

package link

import (
	"net"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

func TestSecondPortLosesNothingWhenItsSenderRunsLate(t *testing.T) {
	peer, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	c, err := net.DialUDP("udp", nil, peer.LocalAddr().(*net.UDPAddr))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if lost := writeUntil(c, [][]byte{{1}, {2}}, time.Now().Add(-time.Second)); lost != 0 {
		t.Fatalf("%d datagrams are lost, although the send buffer is empty", lost)
	}
	received := testwait.Progress(peer)
	for want := range byte(2) {
		b := make([]byte, 2)
		if n, err := received.Read(b); n != 1 || b[0] != want+1 {
			t.Errorf("datagram %d is %v: %v", want+1, b[:n], err)
		}
	}
}
