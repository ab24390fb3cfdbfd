package names

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"

	"github.com/miekg/dns"
)

func mustPackQuery(t testing.TB, routes ...netip.Prefix) []byte {
	t.Helper()
	query := question{name: "www.example.com.", qtype: dns.TypeA}.query(true)
	addClientRoutes(query, routes)
	raw, err := query.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func TestQueryCarriesOnlyThePrivateRoutesOfTheClient(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	public := netip.MustParsePrefix("198.51.100.0/24")
	for range 200 {
		addr := netip.AddrFrom4([4]byte{10, byte(random.Uint32()), byte(random.Uint32())})
		if random.IntN(2) == 0 {
			addr = netip.AddrFrom16([16]byte{0xfd, byte(random.Uint32()), byte(random.Uint32())})
		}
		private := netip.PrefixFrom(addr, 8+random.IntN(addr.BitLen()-7)).Masked()
		var query dns.Msg
		if err := query.Unpack(mustPackQuery(t, private, public)); err != nil {
			t.Fatal(err)
		}
		if got := clientRoutes(&query); !slices.Equal(got, []netip.Prefix{private}) {
			t.Fatalf("the query carries %v, want %v", got, private)
		}
	}
}

func FuzzClientRoutes(f *testing.F) {
	f.Add(mustPackQuery(f, netip.MustParsePrefix("10.77.0.0/24"), netip.MustParsePrefix("fd00::/64")))
	f.Fuzz(func(t *testing.T, raw []byte) {
		var query dns.Msg
		if query.Unpack(raw) != nil {
			return
		}
		if routes := clientRoutes(&query); len(routes) > maxClientRoutes {
			t.Errorf("the query yields %d routes", len(routes))
		}
	})
}
