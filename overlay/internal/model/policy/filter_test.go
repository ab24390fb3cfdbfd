package policy

import (
	"math/rand/v2"
	"net/netip"
	"testing"
)

func TestAllowsAllMissesNoDeniedFlow(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	address := func() netip.Addr { return netip.AddrFrom4([4]byte{10, 8, 0, byte(r.IntN(4))}) }
	who := func() Who { return Who{Prefix: netip.PrefixFrom(address(), 30+r.IntN(3)).Masked()} }
	var allowed int
	for range 5000 {
		var f Filter
		for range r.IntN(4) {
			port := uint16(r.IntN(3))
			protocol := []Protocol{0, TCP, UDP}[r.IntN(3)]
			f.Rules = append(f.Rules, Rule{Allow: r.IntN(2) == 0, From: who(), To: who(), Protocol: protocol, Low: port, High: port})
		}
		flow := Flow{From: address(), To: address(), Protocol: []Protocol{TCP, UDP, ICMP}[r.IntN(3)], Port: uint16(r.IntN(4))}
		if !f.AllowsAll(flow.From, flow.To) {
			continue
		}
		allowed++
		if !f.Match(flow).Allow {
			t.Fatalf("the rules %+v deny %+v", f.Rules, flow)
		}
	}
	if allowed == 0 {
		t.Error("AllowsAll is never true")
	}
}
