package meshtypes

import "github.com/planetmesh/planetmesh/planet"

// Shaping limits what a gateway sends into its tunnels. The queue then forms in the gateway, which keeps flows apart,
// and not in the modem (docs/queueing.md). The zero value sets no limit. Shaping needs DatapathUserspace. Auto also
// needs a device other than DeviceNone.
type Shaping struct {
	// Upload is the limit for all peers, relayed traffic and the users of Mesh.Shape together, in bits a second, with the
	// headers of WireGuard, UDP, IP and Ethernet: MinUpload to MaxUpload. Zero means none.
	Upload int64
	// Auto finds a limit for each peer from the delay of its path. Upload must be zero.
	Auto bool
	// Minimum is the least limit that Auto sets for a peer, in the unit and range of Upload. Zero means 256 kbit/s.
	// It must be zero without Auto.
	Minimum int64
}

// String is the value of shaping.upload in meshd.yaml: off, auto, or a rate such as 47mbit.
func (s Shaping) String() string {
	switch {
	case s.Auto:
		return "auto"
	case s.Upload == 0:
		return "off"
	}
	return planet.FormatRate(s.Upload)
}
