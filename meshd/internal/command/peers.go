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
