package hostnet

import (
	"net/netip"
	"testing"
)

func TestMeshYieldsToTheHostButBeatsItsBackup(t *testing.T) {
	const static, ospf, none = 4, 188, 0
	p := netip.MustParsePrefix("192.168.20.0/24")
	for _, tt := range []struct {
		name             string
		protocol, metric int
		rank             Rank
		distance, want   uint8
	}{
		{"room for a later route of FRR", none, 0, Yielding, 0, 125},
		{"beside a route of FRR", ospf, 20, Yielding, 0, 125},
		{"a backup", static, 3000, Yielding, 0, 0},
		{"a backup of a lost site", static, 3000, LastResort, 0, lastResortDistance},
		{"the operator's distance", none, 0, Yielding, 50, 50},
		{"an attached peer", none, 0, Fixed, 0, 0},
	} {
		f := Facts{Distance: tt.distance}
		if tt.protocol != none {
			f.Routes = NewRouteTable(HostRoute{Prefix: p, Interface: "vtun1", Protocol: tt.protocol, Metric: tt.metric})
		}
		if got := f.metricOf(Route{Prefix: p, Rank: tt.rank}); got != overlayMetric(tt.want) {
			t.Errorf("%s: got the metric %d, want the distance %d", tt.name, got, tt.want)
		}
	}
}
