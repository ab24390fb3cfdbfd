package model

import (
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// imports reports whether both the accept list and the document accept a route or a domain of a site.
func (d *daemon) imports(s scenario.Site, covers func(scenario.Import) bool) bool {
	lists := func(entries []scenario.Import) bool {
		return entries == nil || slices.ContainsFunc(entries, func(i scenario.Import) bool { return covers(i) && (i.From == "" || i.From == s.Org()) })
	}
	return lists(d.accept) && (s.Org() == d.Site.Org() || lists(d.policy.Imports))
}

// importsRoute reports whether the meshd imports the route to an address of a site. No LAN is smaller than a /28.
func (d *daemon) importsRoute(s scenario.Site, addr netip.Addr) bool {
	return d.imports(s, func(i scenario.Import) bool { return i.Prefix.Contains(addr) && (addr.Is6() || i.Prefix.Bits() <= 28) })
}

func (d *daemon) importsDomain(s scenario.Site) bool {
	if d.SiteName == s.Name() && (!d.Member() || d.strict == nil) {
		return true
	}
	refused := s.Has(scenario.PublicDomain) && d.strict != nil && d.accept == nil
	return !refused && d.imports(s, func(i scenario.Import) bool { return i.Domain == s.Domain() })
}

// refuser returns a meshd at one end of a flow that does not import the other end, or nil.
func (m *Model) refuser(f scenario.Flow) *daemon {
	sender := m.daemon(f.From)
	receiver := m.daemon(f.To)
	switch {
	case f.Overlay():
	case f.To.Mesh[f.Family].IsPrivate() && !sender.importsRoute(f.To.Site, f.To.Mesh[f.Family]):
		return sender
	case !f.OverlaySource() && !receiver.importsRoute(f.From.Site, m.Source(f)):
		return receiver
	}
	return nil
}

// importsHostRoute reports whether the meshd imports the host route that a present or former standby announces for its own address.
func (m *Model) importsHostRoute(d *daemon, e scenario.Endpoint, family int) bool {
	onGateway := e.Is(scenario.Gateway, scenario.Container) && e.Site.Has(scenario.Pair) && e.Site.N != d.Site.N
	wasStandby := e.Daemon == e.Site.LastGateway() || m.sites[e.Site.N].failedOver
	return onGateway && wasStandby && d.imports(e.Site, func(i scenario.Import) bool { return i.Prefix.Contains(e.Mesh[family]) })
}
