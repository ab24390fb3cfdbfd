package doctor

import (
	"slices"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// Relays returns the permanent members that relay, including this gateway.
func Relays(s ctl.Status) (relays []string) {
	if s.Self.Relays {
		relays = append(relays, s.Self.Gateway)
	}
	for _, p := range permanent(s) {
		if p.Relays {
			relays = append(relays, p.Gateway)
		}
	}
	return relays
}

func permanent(s ctl.Status) []overlay.PeerStatus {
	return slices.DeleteFunc(slices.Clone(s.Peers), func(p overlay.PeerStatus) bool {
		return p.Ephemeral || slices.Contains([]overlay.PeerState{overlay.PeerLeft, overlay.PeerRevoked, overlay.PeerExpired}, p.State)
	})
}

// ofRelays returns the warning, or else the note, that a mesh has fewer than two relays. It is a warning while this
// gateway depends on the only relay. It takes three sites for a relay to be of use.
func ofRelays(s ctl.Status) (warnings, notes []overlay.Finding) {
	sites, relays := map[string]bool{s.Self.Site: true}, Relays(s)
	for _, p := range permanent(s) {
		sites[p.Site] = true
	}
	relayed := up(s, func(p overlay.PeerStatus) bool { // a new session may begin on a relay
		return p.Relayed && !p.Ephemeral && !p.Intermittent && !p.Leaf && s.Time.Sub(p.Since) >= settling
	})
	f := overlay.Finding{Check: "single-relay", Fix: "let another gateway with a public address relay; on an issuer: meshd grants add GATEWAY --relay"}
	switch {
	case len(relays) > 1 || len(sites) < 3 || s.Self.Leaf: // a leaf does not list all gateways
		return nil, nil
	case len(relays) == 0:
		f.Check, f.Cause = "no-relay", "no gateway relays: sites without a direct path are disconnected"
	case len(relayed) > 0:
		f.Cause = "only " + relays[0] + " relays: while it is down, this gateway cannot reach " + names(relayed)
		return []overlay.Finding{f}, nil
	default:
		f.Cause = "only " + relays[0] + " relays: while it is down, sites without a direct path are disconnected"
	}
	f.Note = true
	return nil, []overlay.Finding{f}
}
