package diagnose

import (
	"context"
	"errors"

	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// translations looks for SNAT and masquerade rules that rewrite the traffic from the LANs to other sites. For each LAN it
// injects a ping from a host of that LAN, observes the ping, and drops it before the tunnel.
func (s *Service) translations(ctx context.Context, up []*record.Record) (out Diagnosis) {
	lans := s.lans()
	for _, lan := range lans[:min(len(lans), maxNamed)] {
		c := s.newCrossing(meshtypes.Flow{From: hostOf(lan), To: s.remoteHost(up, lan.Addr()), Protocol: "icmp"}, newToken())
		c.config.DropBeforeOverlay = true
		if !c.flow.To.IsValid() || !s.isLANLink(c.in) {
			continue
		}
		sender, err := c.openSender()
		if err == nil {
			const rtt = 0 // no far gateway takes part
			err = errors.Join(c.sendAndObserve(ctx, sender, rtt), sender.Close(), c.Untraced)
		}
		if err != nil && s.cfg.Host.Managed() {
			out.skip("source NAT: %v", err)
			break
		}
		out.add(c.sourceNAT(c.Fates[flowtrace.Request])...)
	}
	return out
}
