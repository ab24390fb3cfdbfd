package path

import (
	"net/netip"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// fresh returns n private addresses that no other number gives.
func fresh(number, n int) []netip.AddrPort {
	var out []netip.AddrPort
	for i := range n {
		x := number*n + i
		out = append(out, netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, byte(x >> 16), byte(x >> 8), byte(x)}), 17946))
	}
	return out
}

func TestPrivateAddressesThatStayAreAdmittedForGood(t *testing.T) {
	var l PrivateLimit
	id, now := trust.GatewayID{1}, time.Now()
	for i := range 1000 {
		if got := l.Admit(id, fresh(0, 8), now); len(got) != 8 {
			t.Fatalf("call %d: %d of 8 addresses admitted", i, len(got))
		}
		now = now.Add(time.Second)
	}
}

func TestGatewayThatNamesNewPrivateAddressesAllTheTimeGetsFew(t *testing.T) {
	var l PrivateLimit
	id, start, asked := trust.GatewayID{1}, time.Now(), make(map[netip.AddrPort]bool)
	for s := range 24 * 3600 { // a new record each second, as many as others accept
		for _, a := range l.Admit(id, fresh(s, 8), start.Add(time.Duration(s)*time.Second)) {
			asked[a] = true
		}
	}
	if most := 8 + 24*6; len(asked) > most || len(asked) < most-1 {
		t.Errorf("%d private addresses in a day, want %d", len(asked), most)
	}
}

func TestPrivateAddressesThatComeAndGoStayAdmitted(t *testing.T) {
	var l PrivateLimit
	id, now := trust.GatewayID{1}, time.Now()
	for i := range 100 { // an uplink that flaps, a container network that is made anew
		if got := l.Admit(id, fresh(i%2, 4), now); len(got) != 4 {
			t.Fatalf("change %d: %d of 4 addresses admitted", i, len(got))
		}
		now = now.Add(time.Second)
	}
}

func TestPrivateLimitForgetsWhoNamesNothing(t *testing.T) {
	var l PrivateLimit
	now := time.Now()
	for i := range 100 {
		id := trust.GatewayID{1: byte(i)}
		l.Admit(id, fresh(i, 2), now)
		l.Admit(id, nil, now)
	}
	l.Admit(trust.GatewayID{1}, fresh(0, 1), now.Add(time.Hour))
	if len(l.peers) != 1 {
		t.Errorf("%d gateways are remembered, want 1", len(l.peers))
	}
}
