package daemon

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/attach"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
)

func TestHealthNamesARouterWhoseBlackholeRoutesMissAPrefix(t *testing.T) {
	for _, test := range []struct{ outer, own, site, want string }{
		{"203.0.113.1:1194", "192.168.30.0/24", "10.7.0.0/16", ""},
		{"203.0.113.1:1194", "192.168.30.0/24", "198.51.100.0/24", "198.51.100.0/24"},
		{"203.0.113.1:1194", "198.51.100.0/24", "198.51.100.0/24", ""},
		{"203.0.113.1:1194", "192.168.30.7/32", "198.51.100.0/24", ""},
		{"10.4.0.92:1194", "192.168.30.0/24", "192.168.7.0/24", ""},
		{"10.4.0.92:1194", "192.168.30.0/24", "10.7.0.0/16", "10.7.0.0/16"},
		{"10.4.0.92:1194", "192.168.30.0/24", "172.20.0.0/16", "172.20.0.0/16"}, // the range of the gateway's outer address
	} {
		router := attach.Status{
			Name: "r30", Mode: "static", State: attach.StateUp,
			Peer: netip.MustParseAddrPort(test.outer), Prefixes: []netip.Prefix{netip.MustParsePrefix(test.own)},
		}
		var s ctl.Status
		sourceFor := func(netip.AddrPort) netip.Addr { return netip.MustParseAddr("172.16.0.1") }
		s.Findings = uncoveredPrefixes([]attach.Status{router}, []netip.Prefix{netip.MustParsePrefix(test.site)}, sourceFor)
		h := s.Health(nil)
		named := strings.Contains(h.Reason, "router r30 sends the packets for "+test.want)
		if !h.Healthy || named != (test.want != "") {
			t.Errorf("%+v: got %+v", test, h)
		}
	}
}

func TestHealthNamesAClientRouterThatLacksARoute(t *testing.T) {
	var s ctl.Status
	s.Findings = uncoveredPrefixes([]attach.Status{{Name: "vpn/north", Mode: attach.ModeClient, LacksRoutes: true}}, nil, nil)
	if h := s.Health(nil); !h.Healthy || !strings.Contains(h.Reason, "router vpn/north has not got the route") {
		t.Errorf("got %+v", h)
	}
}
