package diagnose

import (
	"context"
	"errors"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
)

// translations looks for SNAT and masquerade rules that rewrite the traffic from the LANs to other sites. For each LAN it
// injects a ping from a host of that LAN, observes the ping, and drops it before the tunnel.
func (s *Service) translations(ctx context.Context, up []*record.Record) (out Result) {
	lans := s.lans()
	for _, lan := range lans[:min(len(lans), maxNamed)] {
		c := s.newCrossing(peerapi.Flow{From: hostOf(lan), To: s.remoteHost(up, lan.Addr()), Protocol: "icmp"}, newToken())
		c.config.DropBeforeOverlay = true
		if !c.flow.To.IsValid() || !s.isLANLink(c.in) {
			continue
		}
		sender, err := c.openSender()
		if err == nil {
			err = errors.Join(c.sendAndObserve(ctx, sender, 0), sender.Close(), c.Untraced)
		}
		if err != nil && s.cfg.Host.Managed() {
			out.skip("source NAT: %v", err)
			break
		}
		out.add(c.sourceNAT(c.Fates[flowtrace.Request])...)
	}
	return out
}

// isLANLink reports whether a result of linkTo is an interface of this host other than the overlay interface.
func (s *Service) isLANLink(link string) bool {
	return link != "" && link != noInterface && link != s.cfg.Interface
}

// remoteHost returns an address at another site that is routed through the mesh and has the same family as like. It
// returns the zero value if no peer in up announces such an address.
func (s *Service) remoteHost(up []*record.Record, like netip.Addr) netip.Addr {
	for _, r := range up {
		for _, route := range r.Routes {
			host := hostOf(route.Prefix)
			_, routed := s.cfg.Reconciler.PeerFor(host)
			isDefaultRoute := route.Prefix.Bits() <= 0
			if routed && host.Is4() == like.Is4() && !isDefaultRoute && !peers.SameSite(r.Chain, s.cfg.Self.Chain()) {
				return host
			}
		}
	}
	return netip.Addr{}
}

// lans returns the networks that this gateway announces, without single addresses and default routes.
func (s *Service) lans() (all []netip.Prefix) {
	if own, ok := s.cfg.Registry.Get(s.cfg.Self.ID); ok {
		for _, r := range own.Routes {
			all = append(all, r.Prefix)
		}
	}
	return slices.DeleteFunc(all, func(p netip.Prefix) bool { return p.IsSingleIP() || p.Bits() == 0 })
}

// hostOf returns an address in p that a host may have. It prefers the second host address, because the first usually
// belongs to the router.
func hostOf(p netip.Prefix) netip.Addr {
	if second := p.Addr().Next().Next(); p.Contains(second) {
		return second
	}
	return p.Addr()
}
