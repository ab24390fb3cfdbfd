package diagnose

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// Listener is overlay.Listener.
type Listener struct {
	Name   string
	Addr   netip.AddrPort
	TCP    bool
	Public bool
}

// Listeners returns the input chains of other firewalls that certainly drop every packet for a listener.
func (s *Service) Listeners(listeners []Listener) (all []finding.Finding) {
	for _, l := range listeners {
		chains, err := fw.DiagnosePort(s.cfg.Interface, fw.Port{Number: l.Addr.Port(), TCP: l.TCP, Any: !l.Public}, s.linksOf(l))
		if err != nil {
			s.cfg.Report.Log.Debug("cannot read foreign firewalls", "err", err)
		}
		for _, c := range chains {
			all = append(all, finding.Finding{
				Check: "port-filtered", Cause: fmt.Sprintf("a firewall of this host closes the port of %s: %s %s %s: %s", l.Name, c.Family, c.Table, c.Chain, c.Why),
				Fix: "accept that port from its clients, also in the firewall's saved rules", Command: c.Fix,
			})
		}
	}
	return all
}

// linksOf returns the interfaces on which the clients of a listener may arrive: for a public one the uplinks, which are
// those with a default route or, if there is none, those without an announced address.
func (s *Service) linksOf(l Listener) (links []fw.Uplink) {
	facts, bound := s.cfg.Host.Facts(), l.Addr.Addr()
	defaults := facts.Routes.Defaults()
	for _, i := range facts.Interfaces {
		for _, a := range i.Addresses {
			addr := a.Prefix.Addr()
			uplink := slices.ContainsFunc(defaults, func(r hostnet.HostRoute) bool { return r.Interface == i.Name })
			inLAN := s.inLAN(addr)
			wanted := addr == bound
			if !bound.IsValid() || bound.IsUnspecified() {
				wanted = !l.Public && inLAN && !i.Ours || l.Public && (uplink || len(defaults) == 0 && !inLAN && i.Reach == hostnet.ReachWire)
			}
			if wanted && addr.IsGlobalUnicast() {
				links = append(links, fw.Uplink{Name: i.Name, Index: i.Index, Addr: addr})
			}
		}
	}
	return links
}
