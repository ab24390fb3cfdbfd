package tlstunnel

import (
	"net/netip"
	"testing"
)

func TestRelayThatNamesEverNewAddressesCostsBoundedMemory(t *testing.T) {
	l := New(Config{})
	defer l.Close()
	honest := netip.MustParseAddrPort("192.0.2.1:443")
	way := l.To(honest)
	for i := range uint16(5 * maxServers) {
		l.To(netip.AddrPortFrom(netip.MustParseAddr("192.0.2.2"), i))
		if l.RemoteAddr(way) != honest {
			t.Fatalf("an address that is named now and then is forgotten after %d others", i)
		}
		if i%1000 == 0 {
			l.To(honest)
		}
	}
	if n := len(l.servers) + len(l.older); n > 2*maxServers {
		t.Errorf("%d addresses are kept", n)
	}
}
