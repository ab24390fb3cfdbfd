// Package offload decides which segmentation (GSO) and receive (GRO) offloads the data path uses, on its UDP socket and
// on its TUN interface. An offload is on unless the operator has switched it off, or the kernel has a version on which
// the offload loses or corrupts packets without an error.
package offload

import (
	"fmt"

	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// Disabled lists the offloads that are not used. The zero value uses all that the kernel has.
type Disabled struct {
	UDPGSO, UDPGRO, TUNGSO, TUNGRO bool
	// TUNGROForUDP is set if UDP packets are not coalesced, whatever happens to TCP.
	TUNGROForUDP bool
}

// Names lists the disabled offloads by their names in the configuration.
func (d Disabled) Names() (names []string) {
	add := func(off bool, name string) {
		if off {
			names = append(names, name)
		}
	}
	add(d.UDPGSO, "udpGSO")
	add(d.UDPGRO, "udpGRO")
	add(d.TUNGSO, "tunGSO")
	add(d.TUNGRO, "tunGRO")
	add(d.TUNGROForUDP && !d.TUNGRO, "tunGRO for UDP")
	return names
}

// version is a Linux version. It packs major, minor and patch level, so that versions compare as numbers.
type version int

func linux(major, minor, patch int) version { return version(major<<20 | minor<<10 | min(patch, 1023)) }

// Resolve applies the switches on the running kernel.
func Resolve(s meshtypes.Offload) Disabled { return resolve(s, kernelRelease()) }

// resolve applies the switches for a kernel release as uname -r prints it. A release that cannot be parsed counts as
// not faulty.
func resolve(s meshtypes.Offload, release string) Disabled {
	var major, minor, patch int
	n, _ := fmt.Sscanf(release, "%d.%d.%d", &major, &minor, &patch) // the patch level may be missing
	v := linux(major, minor, patch)
	// off reports whether to disable an offload that is faulty from version from up to, but excluding, version fixed.
	off := func(m meshtypes.OffloadMode, from, fixed version) bool {
		faulty := n >= 2 && v >= from && v < fixed // n >= 2: the major and the minor version were parsed
		return m == meshtypes.OffloadOff || (faulty && m != meshtypes.OffloadOn)
	}
	return Disabled{
		// Commit b10b446 made the kernel write wrong UDP lengths and checksums for some network cards;
		// 78effd8 and 5f17ae0 fixed it (tailscale/tailscale pull request 19918; the versions are those of
		// issue 21335). Tailscale's workaround, a short last segment, crashes the firmware of some cards
		// (issue 20994).
		UDPGSO: off(s.UDPGSO, linux(7, 0, 0), linux(7, 1, 5)),
		// wireguard-go also uses UDP GRO only from Linux 5.12 on (conn/controlfns_linux.go).
		UDPGRO: off(s.UDPGRO, 0, linux(5, 12, 0)),
		TUNGSO: s.TUNGSO == meshtypes.OffloadOff,
		TUNGRO: s.TUNGRO == meshtypes.OffloadOff,
		// The kernel drops coalesced packets that are for a VXLAN interface (tailscale/tailscale issue
		// 11026: 6.8.4 fails, 6.8.5 works).
		TUNGROForUDP: off(s.TUNGRO, 0, linux(6, 8, 5)),
	}
}
