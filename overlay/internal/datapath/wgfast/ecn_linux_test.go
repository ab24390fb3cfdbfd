package wgfast

import (
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/tun/tuntest"

	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/udp"
)

// RFC 6040, sections 4.1 and 4.2, as the kernel's WireGuard follows them. A router between two
// devices notes the ECN field that comes, and marks what it passes on as a full queue does.
func TestCongestionMarksCrossTheTunnel(t *testing.T) {
	const ect0, ce = 2, 3
	router, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer router.Close()
	raw, _ := router.SyscallConn()
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_RECVTOS, 1)
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_TOS, ce)
	})
	var (
		tuns    [2]*tuntest.ChannelTUN
		devices [2]*Device
	)
	for i := range devices {
		tuns[i] = tuntest.NewChannelTUN()
		if devices[i], err = New(Config{Interface: tuns[i].TUN(), Bind: udp.New(), Private: private(byte(i + 1))}); err != nil {
			t.Fatal(err)
		}
		defer devices[i].Close()
		if err := devices[i].Up(); err != nil {
			t.Fatal(err)
		}
	}
	for i, d := range devices {
		other := devices[1-i].identity.public
		if err := d.AddPeer(other, Key{}, udp.EndpointOf(router.LocalAddr().(*net.UDPAddr).AddrPort())); err != nil {
			t.Fatal(err)
		}
		d.Allow(other, netip.PrefixFrom(address(byte(2-i)), 32))
	}
	var outer atomic.Uint32
	go func() { // ends with the socket
		b, control := make([]byte, 2000), make([]byte, 64)
		for {
			n, size, _, from, err := router.ReadMsgUDPAddrPort(b, control)
			if err != nil {
				return
			}
			if m, _ := unix.ParseSocketControlMessage(control[:size]); typeOf(b[:n]) == typeTransport && n > overhead {
				outer.Store(uint32(m[0].Data[0] & ce))
			}
			_, _ = router.WriteToUDPAddrPort(b[:n], netip.AddrPortFrom(from.Addr(), devices[0].port^devices[1].port^from.Port()))
		}
	}()
	packet := tuntest.Ping(address(2), address(1))
	packet[1] = ect0 // no device verifies the checksum
	tuns[0].Outbound <- packet
	select {
	case got := <-tuns[1].Inbound:
		if outer.Load() != ect0 {
			t.Errorf("ECT(0) inside leaves with ECN field %d outside, want %d", outer.Load(), ect0)
		}
		if got[1]&ce != ce {
			t.Errorf("CE outside arrives as ECN field %d inside, want %d", got[1]&ce, ce)
		}
	case <-time.After(testwait.Deadline):
		t.Fatal("nothing arrived")
	}
}
