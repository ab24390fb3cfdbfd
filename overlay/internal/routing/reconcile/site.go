package reconcile

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// Site returns the model of this gateway's site, as of the last pass. It is never nil.
func (c *Reconciler) Site() *site.Model { return c.site.Load() }

// Known implements core.Mesh.KnownPrefixes. It returns the prefixes that the members of this LAN announce or have
// attached, and those that the engine has accepted from all other members. This gateway's attached prefixes are left out.
func (c *Reconciler) Known() []netip.Prefix {
	d, m := c.Desired(), c.Site()
	known := slices.Concat(d.Held, d.Attached)
	for member := range m.Members {
		if member != &m.Self && !m.Self.SharesLAN(member.Placement) {
			continue // d.Held and d.Attached have the accepted prefixes of this member
		}
		known = append(known, member.Announced...)
		for _, a := range member.Attached {
			known = append(known, a.Prefix)
		}
	}
	isAttachedHere := func(p netip.Prefix) bool {
		return slices.ContainsFunc(m.Self.Attached, func(own record.Attached) bool { return own.Prefix == p })
	}
	return cidr.Sorted(slices.DeleteFunc(known, isAttachedHere))
}

// buildSite builds the model from the settings of this gateway and the records of the other members.
func (c *Reconciler) buildSite(in engine.Inputs) *site.Model {
	self := c.cfg.Self
	chain := self.Chain()
	c.mu.Lock()
	attachments := c.attachments
	attachedPrefixes := c.attachedPrefixes
	snat := c.snat
	c.mu.Unlock()
	m := &site.Model{Attachments: attachments, Map: c.cfg.Map, SNAT: snat, ExitNodes: in.ExitNodes, ExitNetworks: c.cfg.ExitNetworks}
	m.Self = site.Member{
		ID:        self.ID,
		Name:      chain.Certificate.Gateway,
		Alive:     true,
		Placement: site.Placement{Site: site.Of(chain), Standalone: chain.Certificate.Address.IsValid() || c.cfg.Publisher.Standalone()},
		Overlay:   self.Overlay,
		Granted:   self.Granted(),
		Attached:  site.AttachedOf(attachments, attachedPrefixes),
		Exit:      c.offeredExit(),
	}
	m.Self.Clients = site.ClientsOf(attachments, m.Self.Granted)
	m.HostRouted = c.hostRouted()
	m.HostNetworks = c.hostNetworks()
	for _, r := range c.cfg.Publisher.Routes() {
		m.Self.Announced = append(m.Self.Announced, r.Prefix)
	}
	// The other gateways of the site need this gateway's LAN addresses, to route to its attached peers and to exempt it from SNAT.
	if len(m.Self.Attached) > 0 || len(snat) > 0 {
		m.Self.NextHops = c.cfg.Host.LANAddresses(m.Self.Announced)
	}
	for i := range in.Announcements {
		a := &in.Announcements[i]
		if a.Placement().Site != m.Self.Site || a.ID == self.ID || a.Left {
			continue
		}
		if r, ok := c.cfg.Registry.Get(a.ID); ok {
			member := site.MemberOf(r)
			member.Alive = c.cfg.Peers.Alive(a.ID)
			m.Others = append(m.Others, member)
		}
	}
	return m
}

// publishSite puts the attached peers into this gateway's record, and warns of what keeps a part of the site from working.
func (c *Reconciler) publishSite(m *site.Model) {
	found := c.publishClients(m)
	attached, nextHops := m.Self.Attached, m.Self.NextHops
	if len(m.Others) == 0 {
		// Only the other members of the site need single addresses and next hops. Other sites need only the networks, and a
		// large record does not fit into a gossip datagram.
		attached = slices.DeleteFunc(slices.Clone(attached), func(a record.Attached) bool { return a.Prefix.IsSingleIP() })
		nextHops = nil
	}
	c.cfg.Publisher.SetHostTunnel(slices.ContainsFunc(m.Attachments, func(a site.Attachment) bool { return a.HostTunnel != nil }))
	omitted := c.cfg.Publisher.SetAttached(attached, nextHops)
	if omitted > 0 && len(m.Redundant()) > 0 {
		found = append(found, finding.Finding{
			Cause: fmt.Sprintf("the other gateways of this site do not learn %d prefixes of attached peers, because a record holds %d", omitted, record.MaxAttached),
			Fix:   "attach some of the peers to another gateway",
		})
	}
	for _, p := range m.SNAT {
		if p.Bits() > 0 && !slices.ContainsFunc(m.Self.Granted, p.Overlaps) { // a /0 stands for all announced prefixes
			found = append(found, finding.Finding{
				Cause: fmt.Sprintf("snat has no effect for %v, because this gateway is granted no address of that prefix", p),
				Fix:   "list prefixes that this gateway announces; for a mapped LAN, list its prefix in the mesh",
			})
		}
	}
	c.cfg.Report.Set(check.Site, append(found, c.inactiveSources(m)...)...)
}

// inactiveSources returns a warning for each prefix of a standalone member for which another member of the site is active.
// Other sites accept a source address only from the active member, so two laptops with one address cannot both send.
func (c *Reconciler) inactiveSources(m *site.Model) (found []finding.Finding) {
	if !m.Self.Standalone {
		return nil
	}
	for _, p := range m.Self.Announced {
		if other, ok := c.preferredTo(m, p); ok {
			found = append(found, finding.Finding{
				Cause: fmt.Sprintf("%s is active for %v, so other sites drop the packets that this member sends from that prefix", other.Name, p),
				Fix:   "unless this member is meant as a standby, give each member an address of its own, such as with meshd ticket --pool",
			})
		}
	}
	return found
}

// preferredTo returns a live member of the site that announces p and is preferred to this gateway.
func (c *Reconciler) preferredTo(m *site.Model, p netip.Prefix) (site.Member, bool) {
	own := c.cfg.Publisher.Own()
	for _, other := range m.Others {
		if own == nil || !other.Alive || !slices.Contains(other.Announced, p) {
			continue
		}
		if r, ok := c.cfg.Registry.Get(other.ID); ok {
			if _, ahead := preferred(r, own, p); ahead {
				return other, true
			}
		}
	}
	return site.Member{}, false
}

// exported returns the prefixes that a routing daemon is to redistribute. The active gateway of the site exports the
// prefixes of other sites. If an attached peer is connected to several gateways, the preferred gateway exports its prefix.
func (c *Reconciler) exported(m *site.Model, d engine.Desired) (out []netip.Prefix) {
	if c.cfg.Exports != nil && c.cfg.Exports() {
		out = routedPrefixes(d, 0)
	}
	if !c.cfg.Redistribute {
		return out
	}
	for _, p := range m.Self.Connected() {
		other, ok := c.preferredTo(m, p)
		otherExports := ok && cidr.CoveredBy(p, other.Connected())
		if !otherExports {
			out = append(out, p)
		}
	}
	return out
}
