package overlay

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
)

// What WireGuard adds to a packet: a header of 16 bytes, a tag of 16, and zeros up to a
// multiple of 16 bytes, but not beyond the MTU of its interface (paper, section 5.4.6).
const (
	wireGuardOverhead = 32
	wireGuardPadding  = 16
)

// ladder are the inner MTUs that paths are measured for, besides that of the configuration:
// those of PPPoE, tunnels in tunnels, and links that bear what IPv6 needs and no more, also
// on the way through a relay.
var ladder = [...]int{1024, 1120, 1152, 1216, 1280, 1312, 1344, 1376, 1392, 1408}

// mtuSizes are the UDP payloads of packets as long as each of them, ascending; none if no
// probe is as long as the longest.
func mtuSizes(configured int) []int {
	if configured+wireGuardOverhead > link.MaxProbe {
		return nil
	}
	var out []int
	for _, inner := range append(slices.Clone(ladder[:]), configured) {
		if inner <= configured {
			out = append(out, inner+wireGuardOverhead)
		}
	}
	return slices.Compact(out)
}

// relayedMTU is the length of packets that are no longer through a relay than others are.
func relayedMTU(configured int) int {
	return (configured - link.RelayOverhead) &^ (wireGuardPadding - 1)
}

// innerMTU is the length of packets that a path bears, up to what is configured.
func innerMTU(configured int, p path.Path) int {
	if p.Relay != (GatewayID{}) {
		configured = relayedMTU(configured)
	}
	if p.MTU > 0 && p.MTU < configured+wireGuardOverhead {
		return (p.MTU - wireGuardOverhead) &^ (wireGuardPadding - 1)
	}
	return configured
}

// fits is the length above which datagrams to a gateway go in pieces; 0: none do.
func fits(r *record.Record, measured int) int {
	if r.Capabilities&record.Joins == 0 {
		return 0
	}
	return measured
}
