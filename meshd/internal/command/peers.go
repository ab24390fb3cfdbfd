package command

import (
	"slices"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay/core"
)

// filterPeers returns the peers for which match is true.
func filterPeers(s ctl.Status, match func(core.PeerStatus) bool) []core.PeerStatus {
	return slices.DeleteFunc(slices.Clone(s.Peers), func(p core.PeerStatus) bool { return !match(p) })
}

func gatewayNames(list []core.PeerStatus) (names []string) {
	for _, p := range list {
		names = append(names, p.Gateway)
	}
	return names
}

// isUp reports whether a name means this gateway, or a peer with a working tunnel.
func isUp(s ctl.Status, gateway string) bool {
	return gateway == s.Self.Gateway ||
		slices.ContainsFunc(s.Peers, func(p core.PeerStatus) bool { return p.Gateway == gateway && p.State == core.PeerUp })
}

func isOfOwnSite(s ctl.Status, p core.PeerStatus) bool {
	return p.Site == s.Self.Site && p.Organisation == s.Self.Organisation
}

// isExpected reports whether a peer should always be up. An intermittent peer, such as a laptop, is down at times.
func isExpected(p core.PeerStatus) bool {
	return !p.Intermittent && p.State != core.PeerLeft && p.State != core.PeerRevoked
}

// answersProbes reports whether a peer answers probes, even if its tunnel fails. Probes travel outside the tunnel.
// Blocked says that WireGuard packets do not pass, and OneWay says that the peer reports no tunnel to this gateway.
func answersProbes(p core.PeerStatus) bool {
	return p.State == core.PeerUp || p.Blocked || p.OneWay
}

// countPeers says how many other gateways have a working tunnel, and how many should.
func countPeers(s ctl.Status) (up, members int) {
	for _, peer := range s.Peers {
		if peer.State == core.PeerUp {
			up++
		}
		if peer.State != core.PeerRevoked {
			members++
		}
	}
	return up, members
}
