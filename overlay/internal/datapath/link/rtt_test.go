package link

import (
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/via"
)

func TestRTTIsKnownForDirectDataOnly(t *testing.T) {
	p, peer := &Port{rtts: newRTTCache()}, netip.MustParseAddrPort("192.0.2.1:51820")
	p.SetRTT(via.Named(peer), time.Millisecond)
	if got := p.rtts.lookup([]byte{typeTransport}, peer); got != time.Millisecond {
		t.Errorf("data of the peer: %v", got)
	}
	if got := p.rtts.lookup([]byte{typeRelay}, peer); got != 0 {
		t.Errorf("data that it relays: %v", got)
	}
	for port := range uint16(1000) { // some share its slot
		if got := p.rtts.lookup([]byte{typeTransport}, netip.AddrPortFrom(peer.Addr(), port)); got != 0 {
			t.Fatalf("port %d: %v", port, got)
		}
	}
}
