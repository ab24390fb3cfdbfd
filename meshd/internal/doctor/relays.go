package doctor

import (
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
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

// permanent returns the peers that are not ephemeral and that have not left, been revoked or expired.
func permanent(s ctl.Status) []core.PeerStatus {
	return slices.DeleteFunc(slices.Clone(s.Peers), func(p core.PeerStatus) bool {
		return p.Ephemeral || slices.Contains([]core.PeerState{core.PeerLeft, core.PeerRevoked, core.PeerExpired}, p.State)
	})
}

// ofRelays reports that a mesh has fewer than two relays. A relay forwards the packets of two gateways that have no direct
// path. The finding is a warning while this gateway depends on the only relay, and otherwise a note.
// A mesh of fewer than three sites gets no finding, because a relay is of no use there.
func ofRelays(s ctl.Status) (warnings, notes []core.Finding) {
	relays := Relays(s)
	sites := map[string]bool{s.Self.Site: true}
	for _, p := range permanent(s) {
		sites[p.Site] = true
	}
	relayed := peersUp(s, func(p core.PeerStatus) bool {
		settled := s.Time.Sub(p.Since) >= settling // a new session may begin on a relay
		return p.Relayed && settled && !p.Ephemeral && !p.Intermittent && !p.Leaf
	})
	f := core.Finding{Check: check.SingleRelay,
		Fix: "give another gateway a public address or a forwarded port (docs/nat.md); for other organisations: meshd grants add GATEWAY --relay"}
	switch {
	case len(relays) > 1 || len(sites) < 3 || s.Self.Leaf: // a leaf does not list all gateways
		return nil, nil
	case len(relays) == 0:
		f.Check = check.NoRelay
		f.Cause = "no gateway relays: sites without a direct path are disconnected"
	case len(relayed) > 0:
		f.Cause = "only " + relays[0] + " relays: while it is down, this gateway cannot reach " + names(relayed)
		return []core.Finding{f}, nil
	default:
		f.Cause = "only " + relays[0] + " relays: while it is down, sites without a direct path are disconnected"
	}
	f.Note = true
	return nil, []core.Finding{f}
}
