package via

import (
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

func TestEveryPairHasAWayOfItsOwn(t *testing.T) {
	seen := map[Path]bool{}
	for relay := range byte(8) {
		for to := range byte(8) {
			w := Relayed(trust.GatewayID{relay}, trust.GatewayID{to})
			if seen[w] || w != Relayed(trust.GatewayID{relay}, trust.GatewayID{to}) {
				t.Errorf("%d to %d: %v", relay, to, w.Name())
			}
			seen[w] = true
		}
	}
	if TLS(netip.MustParseAddrPort("192.0.2.1:443")) == TLS(netip.MustParseAddrPort("192.0.2.1:444")) {
		t.Error("two servers have one line")
	}
}

func TestEachWayIsOfOneKind(t *testing.T) {
	at := netip.MustParseAddrPort("192.0.2.1:443")
	for w, want := range map[Path][3]bool{
		{}: {}, Direct(at): {true, false, false}, TLS(at): {false, true, false}, Relayed(trust.GatewayID{1}, trust.GatewayID{2}): {false, false, true},
	} {
		if got := [3]bool{w.IsDirect(), w.IsTLS(), w.IsRelayed()}; got != want || Named(w.Name()) != w || w.Addr().IsValid() != want[0] {
			t.Errorf("%v: direct, line, relayed: %v, at %v", w, got, w.Addr())
		}
		if !want[0] && Direct(w.Name()).IsValid() {
			t.Errorf("a record can name %v", w)
		}
	}
	if got := Direct(netip.MustParseAddrPort("[::ffff:192.0.2.1]:443")); got != Direct(at) {
		t.Errorf("mapped: %v", got)
	}
}
