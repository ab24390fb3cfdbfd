package doctor

import (
	"slices"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// ofRelays notes that a mesh has only one relay. It takes three sites for a relay to be of use.
func ofRelays(s ctl.Status) []overlay.Finding {
	sites := map[string]bool{s.Self.Site: true}
	var relays []string
	if s.Self.Relays {
		relays = append(relays, s.Self.Gateway)
	}
	for _, p := range s.Peers {
		if p.Ephemeral || slices.Contains([]overlay.PeerState{overlay.PeerLeft, overlay.PeerRevoked, overlay.PeerExpired}, p.State) {
			continue
		}
		if sites[p.Site] = true; p.Relays {
			relays = append(relays, p.Gateway)
		}
	}
	if len(relays) != 1 || len(sites) < 3 || s.Self.Leaf { // a leaf does not list all gateways
		return nil
	}
	return []overlay.Finding{{
		Check: "single-relay", Note: true, Cause: "only " + relays[0] + " relays: while it is down, sites without a direct path are disconnected",
		Fix: "let a second gateway with a public address relay; on an issuer: meshd grants add GATEWAY --relay",
	}}
}
