// Package mtu converts between the UDP payload size that a path carries and the MTU inside the WireGuard tunnel.
package mtu

import (
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
)

const (
	// Min is the MTU that IPv6 requires of every link (RFC 8200, section 5).
	Min = 1280
	// Max leaves room for the outer headers in a 65,535-byte datagram.
	Max = 65535 - 80

	// Overhead is WireGuard's 16-byte header and 16-byte tag (WireGuard paper, section 5.4.6).
	Overhead = 32
	// padding is the multiple to which WireGuard pads a packet, though not beyond the MTU of its interface (same section).
	padding = 16
)

// steps are the inner MTUs that path MTU discovery tries besides the configured one: those of PPPoE, of nested
// tunnels, and of links with the IPv6 minimum, also through a relay.
var steps = [...]int{1024, 1120, 1152, 1216, 1280, 1312, 1344, 1376, 1392, 1408}

// ProbeSizes returns the UDP payload sizes to probe, in ascending order. It returns nil if a packet of the configured MTU
// is longer than the largest probe.
func ProbeSizes(configured int) []int {
	if configured+Overhead > link.MaxProbe {
		return nil
	}
	var out []int
	for _, inner := range append(slices.Clone(steps[:]), configured) {
		if inner <= configured {
			out = append(out, inner+Overhead)
		}
	}
	return slices.Compact(out) // The configured MTU may equal a step.
}

// Relayed returns the inner MTU of a relayed path. It leaves room for the relay header, so that a relayed datagram is no
// larger than a direct datagram, and is rounded down to a multiple of padding.
func Relayed(configured int) int { return (configured - link.RelayOverhead) &^ (padding - 1) }

// Inner returns the inner MTU of a path, which is at most the configured MTU. A lower MTU is rounded down to a multiple
// of padding, so that a padded packet still fits the path.
func Inner(configured int, p path.Path) int {
	if p.Relay != (trust.GatewayID{}) {
		configured = Relayed(configured)
	}
	if p.MTU > 0 && p.MTU < configured+Overhead { // p.MTU is a UDP payload size, and is 0 until the path is measured.
		return (p.MTU - Overhead) &^ (padding - 1)
	}
	return configured
}
