package openvpn

import (
	"net/netip"
	"testing"
)

// Only on Linux does a socket choose the source address of a reply (docs/decisions/0006-own-sockets.md).
// A peer that was told one of our addresses is answered from there. A packet with a
// forged sender to another one of them moves nothing while the peer writes.
func TestUDPAnswersFromTheAddressThatWasAsked(t *testing.T) {
	a, b := mustUDP(t, "127.0.0.1:0"), mustUDP(t, "[::]:0")
	got, back := newCollector(), newCollector()
	go func() { _ = b.serve(t.Context(), func() receiver { return got }) }()  // ends with b
	go func() { _ = a.serve(t.Context(), func() receiver { return back }) }() // ends with a
	ask := func(own string) {
		t.Helper()
		to := netip.AddrPortFrom(netip.MustParseAddr(own), b.local().Port())
		if _, err := a.send(path{addr: to}, [][]byte{{1}}, true); err != nil {
			t.Fatal(err)
		}
		<-got.packets
	}
	answered := func(want string) {
		t.Helper()
		if _, err := b.send(path{addr: a.local()}, [][]byte{{2}, {2}}, true); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if <-back.packets; (<-back.from).Addr() != netip.MustParseAddr(want) {
				t.Errorf("not answered from %s", want)
			}
		}
	}
	ask("127.0.0.7")
	answered("127.0.0.7")
	ask("127.0.0.8") // as a forged one would
	answered("127.0.0.7")
	b.mu.Lock()
	before := b.replySources[a.local()]
	b.replySources[a.local()] = replySource{before.endpoint, before.at.Add(-replySourceHold)}
	b.mu.Unlock()
	ask("127.0.0.8")
	answered("127.0.0.8")
}
