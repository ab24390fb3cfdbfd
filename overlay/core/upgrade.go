package core

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
)

// UpgradeWarnings takes the status of a gateway of release 0.5.0 or older that runs on this host. It names the packets
// which that gateway sends through an uplink unencrypted, and which this release drops. It also says if
// this release reports that the gateway enforces no ACL. attached has the interfaces of the gateway's attachments.
//
// Deprecated: Only meshd needs this function. It keeps working.
func UpgradeWarnings(s Status, attached ...string) []string {
	var announced []netip.Prefix
	for _, r := range s.Self.Routes {
		announced = append(announced, r.Prefix)
	}
	older := router.OlderGateway{
		Link:      s.Self.Interface,
		Attached:  attached,
		Remote:    remotePrefixes(s),
		Announced: s.Self.Map.Behind(announced),
		Granted:   s.Self.Map.Behind(s.Self.Granted),
		Warnings:  s.Warnings,
	}
	return append(router.EgressWarnings(older), router.ACLWarnings(older)...)
}

// remotePrefixes returns the prefixes of other sites, and the overlay addresses.
func remotePrefixes(s Status) []netip.Prefix {
	const overlayBlockBits = 48 // all overlay addresses of a mesh lie in one /48
	remote := slices.Clone(s.Pools)
	for _, r := range s.Routes {
		if !r.Local {
			remote = append(remote, r.Prefix)
		}
	}
	for _, r := range s.Refused {
		if !r.Filtered {
			remote = append(remote, r.Prefix)
		}
	}
	for _, u := range s.Unreachable {
		remote = append(remote, u.Prefix)
	}
	if block, err := s.Self.Overlay.Prefix(overlayBlockBits); err == nil && block.IsValid() {
		remote = append(remote, block)
	}
	return remote
}
