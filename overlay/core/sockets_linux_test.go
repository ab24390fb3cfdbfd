package core_test

import (
	"net/netip"
	"os"
	"strconv"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestProgramOpensAtMostSixUDPSockets(t *testing.T) {
	store := new(core.MemStore)
	if _, err := core.Init(store, core.InitRequest{Mesh: "test", Site: "app"}); err != nil {
		t.Fatal(err)
	}
	m, err := core.Open(t.Context(), core.Config{Store: store, LocalAddrs: func() []netip.Addr { return nil }})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	// /proc/net/udp would repeat or omit lines while other programs open and close sockets.
	descriptors, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		t.Fatal(err)
	}
	n := 0
	for _, entry := range descriptors {
		if fd, err := strconv.Atoi(entry.Name()); err == nil && udpPort(fd) == int(m.Status().Self.Port) {
			n++
		}
	}
	if n == 0 || n > 6 {
		t.Errorf("%d sockets have the port, want 1 to 6", n)
	}
}

// udpPort returns the local port of a descriptor, or 0 if the descriptor is no UDP socket.
func udpPort(fd int) int {
	if protocol, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_PROTOCOL); err != nil || protocol != unix.IPPROTO_UDP {
		return 0
	}
	switch local, _ := unix.Getsockname(fd); local := local.(type) {
	case *unix.SockaddrInet4:
		return local.Port
	case *unix.SockaddrInet6:
		return local.Port
	}
	return 0
}
