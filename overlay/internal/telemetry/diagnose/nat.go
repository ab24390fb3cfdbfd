package diagnose

import (
	"context"
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/records/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/records/record"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/fw"
)

// sourceNAT looks for SNAT and masquerade rules of this host that rewrite the traffic between its LANs and other sites.
// One remote prefix of each address family stands for all.
func (s *Service) sourceNAT(_ context.Context, up []*record.Record) (out Result) {
	var remote []netip.Prefix
	for _, r := range up {
		for _, route := range r.Routes {
			if p := route.Prefix; !peers.SameSite(r.Chain, s.cfg.Self.Chain()) && !slices.ContainsFunc(remote, sameFamily(p)) {
				remote = append(remote, p)
			}
		}
	}
	lans := s.lans()
	for _, lan := range lans[:min(len(lans), maxNamed)] {
		if at := slices.IndexFunc(remote, sameFamily(lan)); at >= 0 {
			out.add(s.translations(lan, remote[at], hostOf(remote[at]), 0)...)
		}
	}
	return out
}

func sameFamily(p netip.Prefix) func(netip.Prefix) bool {
	return func(other netip.Prefix) bool { return other.Addr().Is4() == p.Addr().Is4() }
}

// lans returns the networks that this gateway announces.
func (s *Service) lans() (all []netip.Prefix) {
	if own, ok := s.cfg.Registry.Get(s.cfg.Self.ID); ok {
		for _, r := range own.Routes {
			if !r.Prefix.IsSingleIP() {
				all = append(all, r.Prefix)
			}
		}
	}
	return all
}

// hostOf returns an address that a host may have. The first one is usually the router's.
func hostOf(p netip.Prefix) netip.Addr {
	if second := p.Addr().Next().Next(); p.Contains(second) {
		return second
	}
	return p.Addr()
}

// translations returns the rules that rewrite sources between a LAN and a host of a remote prefix. They may be
// intended, and so are notes, unless the new source is one that peers drop.
func (s *Service) translations(lan, remote netip.Prefix, host netip.Addr, port uint16) (found []finding.Finding) {
	var link string
	if r, err := s.cfg.Network.Route(hostOf(lan)); err == nil {
		link = r.Interface
	}
	own := &record.Record{Chain: s.cfg.Self.Chain(), Overlay: s.cfg.Self.Overlay}
	for _, c := range s.translating(fw.Flow{In: link, Out: s.cfg.Interface, From: hostOf(lan), To: host, Port: port}, lan) {
		f := natFinding(c, lan, remote)
		if f.Command = c.Fix; c.To.IsValid() && !isGranted(own, c.To) {
			f.Note, f.Cause = false, f.Cause+fmt.Sprintf(" to %v, which is not granted to this gateway: other sites drop them", c.To)
		} else {
			f.Cause += ": other sites and their ACLs do not see the hosts' own addresses"
		}
		found = append(found, f)
	}
	for _, c := range s.translating(fw.Flow{In: s.cfg.Interface, Out: link, From: host, To: hostOf(lan)}, remote) {
		f := natFinding(c, remote, lan)
		f.Cause += ": hosts there do not see the addresses of other sites"
		found = append(found, f)
	}
	return found
}

func (s *Service) translating(flow fw.Flow, sources netip.Prefix) []fw.SourceNAT {
	chains, err := s.cfg.Network.Translates(s.cfg.Interface, flow, sources)
	if err != nil {
		s.cfg.Report.Log.Debug("cannot read foreign NAT rules", "err", err)
	}
	return chains
}

func natFinding(c fw.SourceNAT, from, to netip.Prefix) finding.Finding {
	return finding.Finding{
		Check: "source-nat", Note: true,
		Cause: fmt.Sprintf("an SNAT or masquerade rule in %s %s %s rewrites the source of packets from %v for %v", c.Family, c.Table, c.Chain, from, to),
		Fix:   "unless that is intended, exempt the mesh's traffic from the rule, also in the firewall's saved rules",
	}
}

// ownNAT returns the translations between the LAN with the trace's source and its remote destination.
func (t *tracer) ownNAT() []finding.Finding {
	lans := t.lans()
	at := slices.IndexFunc(lans, func(p netip.Prefix) bool { return p.Contains(t.Flow.From) })
	if at < 0 || t.sharesLAN() {
		return nil
	}
	return t.translations(lans[at], t.prefix, t.Flow.To, t.Flow.Port)
}
