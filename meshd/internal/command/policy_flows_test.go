package command

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestSiteStandsForEveryPartOfItsPrefixes(t *testing.T) {
	var s ctl.Status
	for prefix, site := range map[string]string{"10.1.0.0/24": "a", "10.2.0.0/16": "b", "10.2.0.0/24": "c", "10.9.0.7/32": "b", "fd00::/64": "b"} {
		s.Routes = append(s.Routes, core.RouteStatus{Prefix: netip.MustParsePrefix(prefix), Site: site})
	}
	for _, tt := range []struct{ policy, src, dst, want string }{
		{"", "a", "b", "10.1.0.1>10.2.1.0 10.1.0.1>10.9.0.7"},
		{"deny from any to 10.2.5.0/24 # 10.2.7.7", "10.1.0.9", "b", "10.1.0.9>10.2.1.0 10.1.0.9>10.2.5.0 10.1.0.9>10.2.6.0 10.1.0.9>10.9.0.7"},
		{"deny from 10.1.0.255 to 0.0.0.0/0", "a", "c", "10.1.0.1>10.2.0.1 10.1.0.255>10.2.0.1"},
		{"deny from 10.1.0.255 to any tcp 20-22\ndeny from 10.1.0.7 to any tcp 23", "a", "c", "10.1.0.1>10.2.0.1 10.1.0.255>10.2.0.1"},
		{"", "fd01::1", "site:b", "fd01::1>fd00::1"},
		{"", "fd01::1", "a", ""},
	} {
		flows, err := flowsBetween(s, tt.policy, tt.src, tt.dst, 22)
		var got []string
		for _, f := range flows {
			got = append(got, fmt.Sprintf("%v>%v", f.From, f.To))
		}
		if strings.Join(got, " ") != tt.want || (err != nil) != (tt.want == "") {
			t.Errorf("%+v: got %v, %v", tt, got, err)
		}
	}
}

func TestSiteStandsForThePrefixesThatTheHostRoutesItself(t *testing.T) {
	var s ctl.Status
	s.Routes = []core.RouteStatus{{Prefix: netip.MustParsePrefix("10.1.0.0/24"), Site: "a"}}
	s.HostRouted = []core.HostRoutedStatus{{Prefix: netip.MustParsePrefix("10.2.0.0/24"), Site: "b"}}
	flows, err := flowsBetween(s, "", "b", "a", 22)
	if err != nil || len(flows) != 1 || flows[0].From != netip.MustParseAddr("10.2.0.1") {
		t.Errorf("got %v, %v; want a flow from 10.2.0.1", flows, err)
	}
}
