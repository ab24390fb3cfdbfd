package lancheck

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestPrefixThatLeadsNowhereIsNamed(t *testing.T) {
	prefix := netip.MustParsePrefix
	have := []network{{prefix: prefix("192.168.20.0/24"), device: "eth1"}, {prefix: prefix("10.9.0.0/16"), device: "eth2"}}
	found := []netip.Prefix{prefix("192.168.20.0/24"), prefix("192.168.0.0/16"), prefix("10.9.4.0/24")}
	if got := without(found, slices.Values(have)); len(got) > 0 {
		t.Errorf("lost %v", got)
	}
	lost := without(append(found, prefix("192.168.21.0/24")), slices.Values(have))
	want := "no interface and no route of this machine leads to 192.168.21.0/24, which it announces: is it mistyped? It has 192.168.20.0/24 on eth1, 10.9.0.0/16 on eth2. " +
		"If it lies behind the default router, add a route for it through that router. " +
		"If it lies behind an OpenVPN or WireGuard router, add that router to meshd.yaml. " +
		"A server without a LAN needs an address, also at boot: ip address add 192.168.21.1/32 dev lo. " +
		"To have another prefix granted, run on an issuer: meshd grants add gw-20 CIDR. " +
		`If it stands for a LAN that another site has too, ` +
		`put "map: {LAN_PREFIX: 192.168.21.0/24}" into meshd.yaml (docs/routing.md#overlapping-lans)`
	if diff := cmp.Diff(want, warning(lost, have, "gw-20")); diff != "" {
		t.Error(diff)
	}
}

// TestGatewayOnAKubernetesNodeGetsNoWarning: it has an address on the loopback interface, and a reject
// route as long as it has no pods.
func TestGatewayOnAKubernetesNodeGetsNoWarning(t *testing.T) {
	prefix := netip.MustParsePrefix
	announced := []netip.Prefix{prefix("10.77.0.1/32"), prefix("10.128.1.0/24")}
	have := []network{{prefix: prefix("10.77.0.1/32"), device: "lo"}, {prefix: prefix("10.0.0.0/8"), device: "*", reject: true}}
	if got := without(announced, slices.Values(have)); !slices.Equal(got, announced[1:]) {
		t.Errorf("catch-all reject route: lost %v, want %v", got, announced[1:])
	}
	have = append(have, network{prefix: prefix("10.128.1.0/24"), device: "*", reject: true})
	if got := without(announced, slices.Values(have)); len(got) > 0 {
		t.Errorf("lost %v", got)
	}
}

func TestRoutesOfTheKernelAreRead(t *testing.T) {
	for line, want := range map[string]string{
		"eth1 0014A8C0 00000000 0001 0 0 0 00FFFFFF 0 0 0": "192.168.20.0/24 eth1",
		"eth0 00000000 0100000A 0003 0 0 0 00000000 0 0 0": "0.0.0.0/0 eth0",
		"* 0000000A 00000000 0201 0 0 0 000000FF 0 0 0":    "10.0.0.0/8 * to nowhere",
		"20010db8000100000000000000000000 40 00000000000000000000000000000000 00 00000000000000000000000000000000 00000100 00000001 00000000 00000001 eth1": "2001:db8:1::/64 eth1",
		"fe800000000000000000000000000000 40 00000000000000000000000000000000 00 00000000000000000000000000000000 00000100 00000001 00000000 00000001 eth1": "",
		"eth1 short": "",
		"":           "",
	} {
		fields := strings.Fields(line)
		read := route6
		if len(fields) > 0 && len(fields[0]) < 32 {
			read = route4
		}
		n, ok := read(fields)
		got := ""
		if ok {
			got = n.prefix.String() + " " + n.device
			if n.reject {
				got += " to nowhere"
			}
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", line, got, want)
		}
	}
}

func TestHintNamesAnAddressOfThePrefix(t *testing.T) {
	for _, prefix := range []string{"10.99.1.0/24", "10.99.1.1/32"} {
		if got := warning([]netip.Prefix{netip.MustParsePrefix(prefix)}, nil, "gw"); !strings.Contains(got, "ip address add 10.99.1.1/32") {
			t.Errorf("%s: got %q", prefix, got)
		}
	}
}
