package discovery

import (
	"net/netip"

	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// NATKind is overlay.NATKind, which documents the values.
type NATKind string

// The kinds of NAT.
const (
	NATNone      NATKind = "none"
	NATUnknown   NATKind = "unknown"
	NATCone      NATKind = "cone"
	NATSymmetric NATKind = "symmetric"
)

// NAT classifies the NAT in front of this gateway by its reflexive IPv4 addresses. It is empty without any.
func (s *Service) NAT() NATKind { return natKind(s.cfg.Peers.Reflexive(), s.isOwn) }

func natKind(reflexive map[trust.GatewayID]netip.AddrPort, own func(netip.AddrPort) bool) NATKind {
	var kind NATKind
	votes, all := make(map[netip.AddrPort]int), 0
	for _, at := range reflexive {
		switch {
		case !at.Addr().Is4():
		case own(at):
			kind = NATNone
		default:
			votes[at]++
			all++
		}
	}
	switch {
	case all == 0:
		return kind
	case all == 1:
		return NATUnknown
	case len(votes) == all:
		return NATSymmetric
	}
	return NATCone
}
