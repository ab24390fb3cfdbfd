package trust

import (
	"math/rand/v2"
	"net/netip"
	"testing"
)

func TestSlotsOfAPool(t *testing.T) {
	a := Admission{Uses: UnlimitedUses, Pooled: true}
	for _, tt := range []struct {
		pool, first, last string
		slots             int
	}{
		{"10.9.0.7/32", "10.9.0.7/32", "10.9.0.7/32", 1},
		{"10.9.0.6/31", "10.9.0.6/32", "10.9.0.7/32", 2},
		{"10.9.0.0/30", "10.9.0.1/32", "10.9.0.2/32", 2},
		{"10.9.0.0/24", "10.9.0.1/32", "10.9.0.254/32", 254},
		{"10.0.0.0/8", "10.0.0.1/32", "10.0.4.0/32", MaxSlots},
		{"fd00:9::/126", "fd00:9::1/128", "fd00:9::3/128", 3},
		{"fd00:9::/48", "fd00:9::1/128", "fd00:9::400/128", MaxSlots},
	} {
		pool := []netip.Prefix{netip.MustParsePrefix(tt.pool)}
		name, first := a.Slot(1, "ci", pool)
		_, last := a.Slot(a.Slots(pool), "ci", pool)
		if name != "ci-1" || a.Slots(pool) != tt.slots || first[0].String() != tt.first || last[0].String() != tt.last {
			t.Errorf("%s: %d slots, from %s with %v to %v; want %d, from ci-1 with %s to %s", tt.pool, a.Slots(pool), name, first, last, tt.slots, tt.first, tt.last)
		}
	}
}

func TestEverySlotIsAnotherAddressOfThePool(t *testing.T) {
	random, a := rand.New(rand.NewPCG(1, 2)), Admission{Uses: 2, Pooled: true}
	for range 100 {
		b := make([]byte, 4+12*random.IntN(2))
		for i := range b {
			b[i] = byte(min(random.IntN(400), 255))
		}
		addr, _ := netip.AddrFromSlice(b)
		pool, seen := []netip.Prefix{netip.PrefixFrom(addr, addr.BitLen()-random.IntN(20)).Masked()}, map[netip.Prefix]bool{}
		for n := range a.Slots(pool) {
			_, got := a.Slot(n+1, "ci", pool)
			if len(got) != 1 || !got[0].IsSingleIP() || !pool[0].Contains(got[0].Addr()) || seen[got[0]] {
				t.Fatalf("slot %d of %v: %v", n+1, pool, got)
			}
			seen[got[0]] = true
		}
	}
}
