package diagnose

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
)

// bans looks for input rules of this host that drop the packets of a single peer, as the rules of fail2ban do. It checks
// only peers without a direct path, and returns notes.
func (s *Service) bans(context.Context, []*record.Record) (out Diagnosis) {
	uplinks := s.linksOf(Listener{Public: true})
	if s.cfg.Port == 0 || len(uplinks) == 0 {
		return out
	}
	// dropping returns the firewall chains that drop packets from an address to this gateway's UDP port.
	dropping := func(from netip.Addr) []fw.Finding {
		port := fw.Port{Number: s.cfg.Port, From: from}
		chains, _ := s.cfg.Network.DiagnosePort(s.cfg.Interface, port, uplinks) // an unreadable chain is no finding
		return chains
	}
	// A peer that connects only on demand needs no path, so the lack of a path does not suggest a ban.
	indirect := slices.DeleteFunc(s.cfg.Registry.Members(), func(r *record.Record) bool {
		p, _ := s.cfg.Prober.Path(r.ID)
		direct := p.Alive && p.Via.IsDirect()
		return r.ID == s.cfg.Self.ID || direct || s.cfg.Registry.OnDemand(r.ID)
	})
	// The zero address stands for any sender. The status already reports a port that is closed for all peers.
	if len(indirect) == 0 || len(dropping(netip.Addr{})) > 0 {
		return out
	}
	for _, r := range indirect[:min(len(indirect), maxNamed)] {
		for _, e := range r.Endpoints {
			if chains := dropping(e.Addr()); len(chains) > 0 {
				c := chains[0]
				out.add(finding.Finding{
					Check: check.UDPPortFiltered, Note: true,
					Cause: fmt.Sprintf("a firewall of this host blocks the endpoint %v of %s: %s %s %s: %s",
						e.Addr(), nameOf(r), c.Family, c.Table, c.Chain, c.Why),
					Fix: "accept that address; if a program such as fail2ban has added the rule, exempt the address there",
				})
				break
			}
		}
	}
	return out
}
