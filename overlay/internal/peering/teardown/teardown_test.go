package teardown

import (
	"net"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
)

func TestPortIsClosedOnlyWithoutItsSocket(t *testing.T) {
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	endpoint := conn.LocalAddr().(*net.UDPAddr).AddrPort()
	if PortClosed(t.Context(), endpoint) {
		t.Error("the port of a silent program counts as closed")
	}
	conn.Close()
	testwait.True(t, "the port is closed", func() bool { return PortClosed(t.Context(), endpoint) })
}

func FuzzParseIDs(f *testing.F) {
	for _, size := range []int{0, 1, idLen, idLen + 1, maxSuspects * idLen, (maxSuspects + 1) * idLen} {
		f.Add(make([]byte, size))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		ids, err := parseIDs(b)
		valid := len(b)%idLen == 0 && len(b)/idLen <= maxSuspects
		if (err == nil) != valid || valid && len(ids)*idLen != len(b) {
			t.Errorf("%d bytes: got %d IDs, %v", len(b), len(ids), err)
		}
	})
}
