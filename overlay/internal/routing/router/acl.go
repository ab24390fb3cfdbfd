package router

import (
	"cmp"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// Prepare implements Host. It does nothing before the first Apply, because until then the interface forwards nothing, or the
// rules of the last run apply.
func (h *kernel) Prepare(want State) error {
	if h.applied.Load() != nil {
		want = h.withInherited(want)
		h.addUnreachable(want.heldByRoute(h.Facts()))
		h.fw.applyKeepingAttached(h.firewallRules(want, h.Facts()))
	}
	return h.fw.unenforced()
}

var errStillOffloaded = errors.New("the offloaded flows that the ACL denies cannot be ended")

// Unenforced implements Host.
func (h *kernel) Unenforced() error {
	if h.denied.areOffloaded.Load() {
		return errStillOffloaded
	}
	return h.fw.unenforced()
}

func (h *kernel) CountHits() error {
	return h.fw.table.CountHits()
}

// followParents applies a changed ACL to the flows that a conntrack helper has admitted. Such a flow has a parent: the data
// connection of FTP belongs to a control connection, and the ACL has judged only that parent.
// followParents stops the flow if the ACL denies the parent, and lets the flow go on if the ACL allows the parent again.
func (h *kernel) followParents(want State) {
	h.denied.mu.Lock()
	defer h.denied.mu.Unlock()
	h.denied.want = &want
	if want.Filter.Equal(h.parentsACL) {
		return
	}
	var err error
	if want.Filter.Denies() { // otherwise no rule reads the denials
		err = hostnet.Conntrack{}.FollowParents(want.verdicts(h.Facts()))
	}
	h.cfg.Report.WarnIf(check.FirewallConnections,
		"flows that a conntrack helper has admitted, as for FTP, may outlast a deny rule; load the module nf_conntrack_netlink", err)
	if err == nil {
		h.parentsACL = want.Filter
	}
}

// deniedFlows remembers for which state the denied connections were last kept out of the flowtables.
type deniedFlows struct {
	mu           sync.Mutex // held while entries get their verdicts
	want         *State     // the state with the ACL in force; nil before the first Apply
	filter       policy.Filter
	hasFlowtable bool
	unmarked     bool        // the result of the last StopDenied
	areOffloaded atomic.Bool // StopDenied has failed, so a flowtable may still forward denied flows
}

// stopDenied ends the denied connections that a flowtable forwards, after a change of the ACL or a new flowtable.
func (h *kernel) stopDenied() {
	d := &h.denied
	d.mu.Lock()
	defer d.mu.Unlock()
	hasFlowtable := h.fw.table.HasFlowtable()
	isDone := d.want == nil || d.want.Filter.Equal(d.filter) && hasFlowtable == d.hasFlowtable
	if isDone && !d.areOffloaded.Load() {
		return
	}
	var err error
	hasWork := hasFlowtable || !d.unmarked
	if hasWork && d.want.Filter.Denies() { // otherwise no rule reads the denials
		d.unmarked, err = hostnet.Conntrack{}.StopDenied(d.want.verdicts(h.Facts()), hasFlowtable)
	}
	if !hasFlowtable { // followParents reports a kernel whose entries cannot be read
		err = nil
	}
	h.cfg.Report.Scope("flowtable").WarnIf(check.FirewallConnections,
		"offloaded flows may outlast a deny rule; load the module nf_conntrack_netlink", err)
	if failed := err != nil; d.areOffloaded.Swap(failed) != failed {
		h.cfg.Listener.AnnouncementChanged()
	}
	if err == nil {
		d.filter = d.want.Filter
		d.hasFlowtable = hasFlowtable
	}
}

// denies returns a function that predicts whether the ACL denies the connection of a conntrack entry. See verdicts.
func (s State) denies(facts hostnet.Facts) func(hostnet.Connection) bool {
	verdictOf := s.verdicts(facts)
	return func(c hostnet.Connection) bool { return verdictOf(c) == hostnet.Denied }
}

// verdicts returns a function that predicts the verdict of the ACL for a conntrack entry. The entry names no interface, so
// the function infers the direction from the addresses, and picks the part of the ACL for that direction. In an entry, From
// and To are the addresses before NAT, and NATFrom and NATTo the addresses after NAT.
//
// The prediction decides only about the flows that a conntrack helper expects, or a flowtable may offload. The rules in
// nftables judge each other packet by its interface.
func (s State) verdicts(facts hostnet.Facts) func(hostnet.Connection) hostnet.Verdict {
	attached := s.attachedSources()
	// behindHostTunnel reports whether a route of the host leads an address through a host tunnel, and not into the mesh.
	behindHostTunnel := func(addr netip.Addr) bool {
		route, found := facts.Overrides(addr, longestCovering(s.Routes, cidr.Host(addr)))
		return found && s.Site.IsHostTunnel(route.Interface)
	}
	isAttached := func(addr netip.Addr) bool {
		return len(attached) > 0 && (within(attached, addr) || behindHostTunnel(addr))
	}
	// isRemote reports whether this host routes an address into the mesh.
	isRemote := func(addr netip.Addr) bool {
		route := longestCovering(s.Routes, cidr.Host(addr))
		isLocal := addr == s.Overlay || longestCovering(s.Announced, cidr.Host(addr)).Bits() >= route.Bits()
		isRouted := route.IsValid() && !isLocal && !facts.HasLongerRoute(addr, route)
		return isRouted && (len(attached) == 0 || !behindHostTunnel(addr))
	}
	besideMesh := s.Filter.SitesBesideMesh()
	return func(c hostnet.Connection) hostnet.Verdict {
		filter := s.Filter
		flow := policy.Flow{From: c.From, To: c.To, Protocol: policy.Protocol(c.Protocol), Port: c.ToPort}
		switch {
		case isRemote(c.From): // from another site: the main filter applies to the flow as it is
		case isRemote(c.NATTo), // to another site
			within(s.ViaExit, c.NATTo) && s.Site.IsLocal(c.NATFrom): // to the exit node
			// The rules for attached peers apply in advance, and then the outbound rules, which see the mesh addresses.
			if isAttached(c.From) && within(besideMesh, c.To) && !filter.Inside().MatchEstablished(flow).Allow {
				return hostnet.Denied
			}
			if clients := filter.FromClients; clients != nil && !clients.MatchEstablished(flow).Allow {
				return hostnet.Denied
			}
			filter = filter.Outbound()
			flow.From = c.NATFrom
			flow.To = c.NATTo
		case isAttached(c.From) || isAttached(c.NATTo): // from or to an attached peer, and not through the overlay
			filter = filter.Inside()
			flow.From = s.Site.Map.ToMesh(c.From)
			flow.To = s.Site.Map.ToMesh(c.To)
		default: // the connection passes no tunnel
			return hostnet.Unfiltered
		}
		if filter.MatchEstablished(flow).Allow {
			return hostnet.Allowed
		}
		return hostnet.Denied
	}
}

// attachedSources returns all addresses behind the attached interfaces.
func (s *State) attachedSources() (out []netip.Prefix) {
	for _, a := range cmp.Or(s.Site, new(site.Model)).Attachments {
		out = append(out, a.Sources()...)
	}
	return out
}

// otherSites returns fw.Desired.OtherSites: the addresses that really lead to other sites. These are the routes into the mesh,
// without the more specific prefixes of this site and host. If 10.0.0.0/8 is routed into the mesh and the LAN is 10.1.0.0/24,
// the result is the /8 without the /24. It returns nothing without attached peers.
func otherSites(want State, facts hostnet.Facts) (out []netip.Prefix) {
	attached := want.attachedSources()
	if len(attached) == 0 {
		return nil
	}
	local := slices.Concat(attached, want.Announced, want.Site.Map.Behind(want.Announced))
	for _, other := range want.Site.Others {
		local = append(local, other.Connected()...)
	}
	for _, i := range facts.Interfaces {
		for _, a := range i.Addresses {
			local = append(local, a.Prefix.Masked(), cidr.Host(a.Prefix.Addr()))
		}
	}
	for _, route := range slices.Concat(want.Routes, want.ViaExit) {
		localParts := slices.DeleteFunc(slices.Clone(local), func(p netip.Prefix) bool { return !cidr.Covers(route, p) })
		out = append(out, cidr.Subtract(route, localParts)...)
	}
	return out
}
