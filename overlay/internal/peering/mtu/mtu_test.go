package mtu

import (
	"slices"
	"testing"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
)

func TestPacketsFitTheirPath(t *testing.T) {
	const ipv4AndUDP = 28
	for _, tt := range []struct{ underlay, configured, want int }{
		{1500, 1420, 1420}, {1492, 1420, 1420}, {1450, 1420, 1376}, {1280, 1420, 1216}, {1500, 1280, 1280}, {9000, 8900, 8900},
	} {
		sizes := ProbeSizes(tt.configured)
		if !slices.IsSorted(sizes) || sizes[len(sizes)-1] != tt.configured+32 {
			t.Errorf("sizes for %d: %v", tt.configured, sizes)
		}
		passed := 0
		for _, s := range sizes {
			if s+ipv4AndUDP <= tt.underlay {
				passed = s
			}
		}
		if got := Inner(tt.configured, path.Path{MTU: passed}); got != tt.want {
			t.Errorf("over an underlay of %d: %d, want %d", tt.underlay, got, tt.want)
		}
	}
	if got := ProbeSizes(9000); got != nil {
		t.Errorf("sizes for longer packets than probes: %v", got)
	}
	relayed := Inner(1420, path.Path{MTU: 1452, Relay: trust.GatewayID{1}})
	if whole := relayed + Overhead + link.RelayOverhead + 48; relayed%16 != 0 || whole > 1500 || whole < 1480 {
		t.Errorf("through a relay %d, which is %d on the wire", relayed, whole)
	}
	if got := Inner(1420, path.Path{}); got != 1420 {
		t.Errorf("before a measurement: %d", got)
	}
}
