package hostnet

import (
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"
)

func TestEncodedFlowIsParsed(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for n := range 200 {
		end := func() netip.AddrPort {
			addr := netip.AddrFrom4([4]byte{10, byte(random.Uint32()), 3: 1})
			if n%2 == 0 {
				addr = netip.AddrFrom16([16]byte{0xfd, byte(random.Uint32()), 15: 1})
			}
			return netip.AddrPortFrom(addr, uint16(random.Uint32()))
		}
		f := Flow{From: end(), To: end(), TCP: n%3 == 0, Timeout: time.Duration(random.IntN(1<<20)) * time.Second}
		want := flowEntry{original: f.key(), reply: f.key().reversed(), timeout: f.Timeout, open: true, liberal: f.TCP}
		want.labels = Labels(random.Uint64())
		if got := parseFlow(append(encodeFlow(f), encodeLabels(want.labels, want.labels)...)); got != want {
			t.Fatalf("got %+v, want %+v", got, want)
		}
	}
}
