package inventory

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

// attached has a site behind a router with OpenVPN.
const attached = `cluster: {name: lab}
sites:
- {name: a, prefixes: [192.168.10.0/24], gateways: [g]}
- {name: b, prefixes: [192.168.20.0/24], mesh: openvpn, via: g, router: {address: 192.168.20.1}}
hosts:
- {name: g, site: a, nodeIP: 192.168.10.1, roles: [gateway]}
- {name: m1, site: a, nodeIP: 192.168.10.101, roles: [control-plane]}
- {name: n1, site: b, nodeIP: 192.168.20.101, roles: [worker]}
`

func TestSiteBehindAnOpenVPNRouterIsRead(t *testing.T) {
	inv := mustParse(t, attached)
	s := inv.Site("b")
	want := Router{netip.MustParseAddr("192.168.20.1"), "vtun0"}
	if s.Via != "g" || s.Router != want || len(inv.Warnings) > 0 {
		t.Errorf("via %q, router %+v, warnings %v, want g, %+v and none", s.Via, s.Router, inv.Warnings, want)
	}
	if r := inv.Site("a").Router; r != (Router{}) {
		t.Errorf("site a has the router %+v", r)
	}
	if err := inv.Validate(); err != nil {
		t.Error(err)
	}
}

func TestGatewayElsewhereIsAWarning(t *testing.T) {
	inv := mustParse(t, strings.Replace(attached, "via: g,", "via: gw,", 1))
	if got := inv.Warnings.Error(); !strings.Contains(got, "sites[1].via: there is no host gw: its manual steps are printed but not checked; want g") {
		t.Errorf("warnings: %s", got)
	}
}

func TestSiteIsAttachedOrHasGateways(t *testing.T) {
	text := strings.Replace(attached, "via: g,", "via: g, gateways: [n1],", 1)
	_, err := Parse("f", []byte(strings.Replace(text, "[worker]", "[worker, gateway]", 1)))
	want := `f:4: sites[1].gateways: site b has a router with OpenVPN, and gateways run meshd; want "via:" with a gateway of another site, and no gateways; or mesh: meshd`
	if err == nil || err.Error() != want {
		t.Errorf("got %v, want %s", err, want)
	}
}

func TestAttachmentsThatCannotBe(t *testing.T) {
	for _, tt := range []struct{ name, old, text, want string }{
		{"no via", " via: g,", "", "f:4: sites[1]: site b does not say which gateway its router is attached to; want \"via:\" with a host of role gateway"},
		{"no router", ", router: {address: 192.168.20.1}", "", "f:4: sites[1].router: site b does not say where its router is; want \"router: {address: ADDRESS, interface: TUNNEL}\""},
		{"router without address", "{address: 192.168.20.1}", "{interface: vtun1}", "f:4: sites[1].router: has no address; want its address in a LAN of the site"},
		{"router elsewhere", "address: 192.168.20.1", "address: 192.168.10.2", "f:4: sites[1].router.address: 192.168.10.2 is in no prefix of site b; want an address in 192.168.20.0/24"},
		{"router that is a host", "address: 192.168.20.1", "address: 192.168.20.101", "f:4: sites[1].router.address: 192.168.20.101 is the address of n1 (line 8); want that of the router"},
		{"tunnel", "192.168.20.1}", "192.168.20.1, interface: 'a b'}", `f:4: sites[1].router.interface: "a b"; want the name of the tunnel's interface on the router, such as vtun0`},
		{"tunnel with a command", "192.168.20.1}", "192.168.20.1, interface: '$(x)'}", `f:4: sites[1].router.interface: "$(x)"; want the name of the tunnel's interface on the router, such as vtun0`},
		{"via no gateway", "via: g,", "via: m1,", "f:4: sites[1].via: m1 is not a gateway of a site with mesh: meshd (line 7); want g"},
		{"via and router without openvpn", "mesh: openvpn", "mesh: none", "f:4: sites[1].via: is for sites with mesh: openvpn; want mesh: openvpn, or no via\n" +
			"f:4: sites[1].router: is for sites with mesh: openvpn; want mesh: openvpn, or no router"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			_, err := Parse("f", []byte(strings.Replace(attached, tt.old, tt.text, 1)))
			if err == nil {
				t.Fatal("no fault")
			}
			if diff := cmp.Diff(tt.want, err.Error()); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		})
	}
}
