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

// translations looks for SNAT and masquerade rules that rewrite the traffic from the LANs to other sites. It observes a
// ping from each LAN, which it drops before the tunnel.
func (s *Service) translations(ctx context.Context, up []*record.Record) (out Result) {
	lans := s.lans()
	for _, lan := range lans[:min(len(lans), maxNamed)] {
		c := s.cross(peerapi.Flow{From: hostOf(lan), To: s.remoteHost(up, lan.Addr()), Protocol: "icmp"}, newToken())
		if c.config.Contain = true; !c.flow.To.IsValid() || c.in == "" || c.in == noInterface || c.in == s.cfg.Interface {
			continue
		}
		sender, err := c.sender()
		if err == nil {
			err = errors.Join(c.run(ctx, sender, 0), sender.Close(), c.Untraced)
		}
		if err != nil && s.cfg.Host.Managed() {
			out.skip("source NAT: %v", err)
			break
		}
		out.add(c.sourceNAT(c.Fates[flowtrace.Request])...)
	}
	return out
}

// remoteHost returns an address at another site, in the family of like; or the zero value.
func (s *Service) remoteHost(up []*record.Record, like netip.Addr) netip.Addr {
	for _, r := range up {
		for _, route := range r.Routes {
			host := hostOf(route.Prefix)
			if _, routed := s.cfg.Reconciler.PeerFor(host); routed && host.Is4() == like.Is4() && route.Prefix.Bits() > 0 && !peers.SameSite(r.Chain, s.cfg.Self.Chain()) {
				return host
			}
		}
	}
	return netip.Addr{}
}

// lans returns the networks that this gateway announces.
func (s *Service) lans() (all []netip.Prefix) {
	if own, ok := s.cfg.Registry.Get(s.cfg.Self.ID); ok {
		for _, r := range own.Routes {
			all = append(all, r.Prefix)
		}
	}
	return slices.DeleteFunc(all, func(p netip.Prefix) bool { return p.IsSingleIP() || p.Bits() == 0 })
}

// hostOf returns an address that a host may have. The first one is usually the router's.
func hostOf(p netip.Prefix) netip.Addr {
	if second := p.Addr().Next().Next(); p.Contains(second) {
		return second
	}
	return p.Addr()
}
