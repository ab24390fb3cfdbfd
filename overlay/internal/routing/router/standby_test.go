package router

import (
	"net/netip"
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

func prefixes(texts ...string) []netip.Prefix {
	var out []netip.Prefix
	for _, s := range texts {
		out = append(out, netip.MustParsePrefix(s))
	}
	return out
}

func hostWith(links map[string][]string) hostnet.Facts {
	var facts hostnet.Facts
	for _, name := range []string{"lo", "eth0", "eth1", "pm0", "docker0"} {
		i := hostnet.Interface{Name: name, Up: true, Loopback: name == "lo", Ours: name == "pm0"}
		for _, p := range prefixes(links[name]...) {
			i.Addresses = append(i.Addresses, hostnet.Address{Prefix: p})
		}
		facts.Interfaces = append(facts.Interfaces, i)
	}
	return facts
}

func TestAddressThatMovesBetweenTwoGatewaysIsNotTheOwnOne(t *testing.T) {
	for _, tt := range []struct {
		name  string
		links map[string][]string
		want  string
	}{
		{"router address beside the own one", map[string][]string{"eth1": {"192.168.2.1/32", "192.168.2.252/24"}}, "192.168.2.252"},
		{"router address with the length of the network, behind the own one", map[string][]string{"eth1": {"192.168.2.252/24", "192.168.2.1/24"}}, "192.168.2.252"},
		{"service address on the loopback", map[string][]string{"lo": {"127.0.0.1/8", "192.168.2.10/32"}, "eth1": {"192.168.2.252/24"}}, "192.168.2.252"},
		{"cloud machine", map[string][]string{"eth0": {"192.168.2.9/32"}}, "192.168.2.9"},
		{"number of the network on the overlay interface", map[string][]string{"pm0": {"192.168.2.0/32"}}, ""},
		{"none in there", map[string][]string{"eth0": {"203.0.113.7/24"}}, ""},
	} {
		got := ownAddress(hostWith(tt.links), netip.MustParsePrefix("192.168.2.0/24"))
		if got.IsValid() != (tt.want != "") || got.IsValid() && got.String() != tt.want {
			t.Errorf("%s: got %v, want %q", tt.name, got, tt.want)
		}
	}
}

func TestOwnAddressesAreAnnouncedWithinWhatIsAnnouncedAndWhereThereIsRoom(t *testing.T) {
	lan := meshtypes.Route{Prefix: netip.MustParsePrefix("192.168.2.0/24"), Priority: 7}
	own := meshtypes.Route{Prefix: netip.MustParsePrefix("192.168.2.252/32"), Priority: 7}
	var full []meshtypes.Route
	for i := range record.MaxRoutes {
		full = append(full, meshtypes.Route{Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{192, 168, byte(i), 0}), 24)})
	}
	for _, tt := range []struct {
		name            string
		announced, want []meshtypes.Route
	}{
		{"in the LAN", []meshtypes.Route{lan}, []meshtypes.Route{lan, own}},
		{"announced by the operator too", []meshtypes.Route{lan, {Prefix: own.Prefix, Priority: 3}},
			[]meshtypes.Route{lan, {Prefix: own.Prefix, Priority: 3}}},
		{"LAN withdrawn a moment ago", nil, nil},
		{"no room", full, full},
	} {
		var o ownAddresses
		o.set([]netip.Prefix{own.Prefix})
		if got := o.with(tt.announced); !slices.Equal(got, tt.want) {
			t.Errorf("%s: got %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestLocalNetworks(t *testing.T) {
	facts := hostWith(map[string][]string{
		"lo": {"127.0.0.1/8"}, "eth0": {"203.0.113.7/24", "203.0.113.8/32"}, "eth1": {"192.168.2.252/24", "192.168.2.1/24", "fd10::1/64"},
		"pm0": {"192.168.2.0/32"}, "docker0": {"172.17.0.1/16"},
	})
	var got []netip.Prefix
	for _, n := range localNetworks(facts, nil) {
		got = append(got, n.Subnets...)
	}
	if want := prefixes("203.0.113.0/24", "192.168.2.0/24", "fd10::/64", "172.17.0.0/16"); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
