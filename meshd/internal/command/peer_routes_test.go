package command

import (
	"fmt"
	"net/netip"
	"testing"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

func TestPeerRoutesCoverWhatIsDownNow(t *testing.T) {
	p := netip.MustParsePrefix
	own, neighbour, phoneInLAN, stoppedSite := p("10.30.0.0/24"), p("10.31.0.0/24"), p("10.1.0.7/32"), p("10.2.0.0/24")
	routes := ctl.Routes{Routes: []core.RouteStatus{{Prefix: p("10.1.0.0/24")}, {Prefix: own}}, Known: []netip.Prefix{stoppedSite}}
	got := peerRoutes(routes, []netip.Prefix{own, neighbour, phoneInLAN}, own.Overlaps)
	if want := "[10.1.0.0/24 10.2.0.0/24 10.31.0.0/24]"; fmt.Sprint(got) != want {
		t.Errorf("got %v, want %s", got, want)
	}
}
