package meshtypes

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"testing"
)

func entry(lan, mesh string) PrefixMapping {
	return PrefixMapping{netip.MustParsePrefix(lan), netip.MustParsePrefix(mesh)}
}

func TestMappingIsOneToOne(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	addr := func(size int, first byte) netip.Addr {
		b := make([]byte, size)
		for i := range b {
			b[i] = byte(random.Uint32())
		}
		b[0] = first
		a, _ := netip.AddrFromSlice(b)
		return a
	}
	for range 2000 {
		size := []int{4, 16}[random.IntN(2)]
		host, bits := addr(size, 192), 8+random.IntN(8*size-7)
		table := PrefixMap{{netip.PrefixFrom(host, bits).Masked(), netip.PrefixFrom(addr(size, 10), bits).Masked()}}
		if mapped := table.ToMesh(host); !table[0].Mesh.Contains(mapped) || table.ToLAN(mapped) != host {
			t.Fatalf("%v: %v becomes %v and then %v", table, host, mapped, table.ToLAN(mapped))
		}
		if other := addr(size, 172); table.ToMesh(other) != other || table.ToLAN(other) != other {
			t.Fatalf("%v changes %v", table, other)
		}
	}
}

func TestBehind(t *testing.T) {
	table := PrefixMap{entry("192.168.0.0/23", "10.200.6.0/23")}
	for prefix, want := range map[string]string{
		"10.200.6.0/23": "[192.168.0.0/23]",
		"10.200.7.5/32": "[192.168.1.5/32]",
		"10.200.0.0/16": "[192.168.0.0/23 10.200.0.0/16]",
		"10.9.0.0/16":   "[10.9.0.0/16]",
	} {
		if got := fmt.Sprint(table.Behind([]netip.Prefix{netip.MustParsePrefix(prefix)})); got != want {
			t.Errorf("%s: got %s, want %s", prefix, got, want)
		}
	}
}

func TestValidateRefusesWhatIsNotOneToOne(t *testing.T) {
	good := entry("192.168.1.0/24", "10.200.7.0/24")
	for _, tc := range []struct {
		next PrefixMapping
		want string
	}{
		{entry("192.168.2.0/24", "10.200.8.0/25"), "differ in length"},
		{entry("192.168.2.0/24", "fd00::/24"), "address family"},
		{entry("192.168.2.0/24", "192.168.2.0/24"), "equal"},
		{entry("192.168.2.1/24", "10.200.8.0/24"), "host bits"},
		{entry("192.168.2.0/24", "10.200.7.0/24"), "overlaps"},
		{entry("10.200.7.0/25", "10.200.8.0/25"), "overlaps"},
		{PrefixMapping{}, "not a prefix"},
	} {
		if err := (PrefixMap{good, tc.next}).Validate(); err == nil || !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%v: got %v, want %q", tc.next, err, tc.want)
		}
	}
}
