package diagnose

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// Listener is a port on which the program of a gateway receives packets.
type Listener struct {
	Name   string         // names the listener for the operator
	Addr   netip.AddrPort // without an address, the listener is on all addresses
	TCP    bool           // false means UDP
	Public bool           // the clients are in the underlay, and not in a LAN
}

// CheckListeners returns a finding for each input chain of another firewall that certainly drops every packet for a listener.
func (s *Service) CheckListeners(listeners []Listener) (all []finding.Finding) {
	for _, l := range listeners {
		port := fw.Port{Number: l.Addr.Port(), TCP: l.TCP, Any: !l.Public}
		chains, err := s.cfg.Network.DiagnosePort(s.cfg.Interface, port, s.linksOf(l))
		if err != nil {
			s.cfg.Report.Log.Debug("cannot read foreign firewalls", "err", err)
		}
		for _, c := range chains {
			all = append(all, finding.Finding{
				Check: check.PortFiltered,
				Cause: fmt.Sprintf("a firewall of this host closes the port of %s: %s %s %s: %s",
					l.Name, c.Family, c.Table, c.Chain, c.Why),
				Fix: "accept that port from its clients, also in the firewall's saved rules", Command: c.Fix,
			})
		}
	}
	return all
}

// linksOf returns the interfaces and addresses on which the clients of a listener may arrive.
//
// A listener that is bound to an address has only that address. Otherwise a public listener has the uplinks, and any other
// listener has the LAN interfaces. The uplinks are the interfaces with a default route or, if the host has no default
// route, the interfaces without an announced address.
func (s *Service) linksOf(l Listener) (links []fw.Uplink) {
	facts, bound := s.cfg.Host.Facts(), l.Addr.Addr()
	defaults := facts.Routes.Defaults()
	for _, i := range facts.Interfaces {
		for _, a := range i.Addresses {
			addr := a.Prefix.Addr()
			hasDefaultRoute := slices.ContainsFunc(defaults, func(r hostnet.HostRoute) bool { return r.Interface == i.Name })
			inLAN := s.inLAN(addr)
			var wanted bool
			switch {
			case bound.IsValid() && !bound.IsUnspecified():
				wanted = addr == bound
			case !l.Public:
				wanted = inLAN && !i.Ours
			case len(defaults) > 0:
				wanted = hasDefaultRoute
			default:
				wanted = !inLAN && i.Reach == hostnet.ReachWire
			}
			if wanted && addr.IsGlobalUnicast() {
				links = append(links, fw.Uplink{Name: i.Name, Index: i.Index, Addr: addr})
			}
		}
	}
	return links
}
