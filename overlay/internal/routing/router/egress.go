package router

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// egressRules returns the rules that keep the unencrypted packets of the mesh off the uplinks. It also updates the findings
// CheckBesideRouter and CheckPushedRoute. onHost are the facts without the mapping.
func (h *kernel) egressRules(want State, onHost hostnet.Facts, inSite siteRoutes) fw.Egress {
	facts := withoutAttached(onHost, want.Site.Attachments)
	announced := h.mapped(want).OnHost(want.Announced)
	e := fw.Egress{Uplinks: h.uplinksSeen(facts), Ports: h.udpPorts()}
	mesh := slices.Concat(want.Held(), inSite.unreachable)
	for _, entry := range h.cfg.Map.Within(want.Site.Self.Granted...) {
		mesh = append(mesh, entry.Mesh)
	}
	e.Mesh = cidr.Normalize(mesh)
	e.Own = cidr.Normalize(announced)
	var assumed bool
	e.IntoSite, assumed = uplinksIntoSite(facts, announced, h.grantedOnHost(want))
	h.noteBesideRouter(e.IntoSite, assumed && len(e.Own) > 0)
	for _, r := range slices.Concat(want.LAN, inSite.viaLAN) { // Apply installs these routes after the rules
		if i, err := facts.OnLink(r.Via); err == nil {
			facts.LAN = append(slices.Clip(facts.LAN), hostnet.HostRoute{Prefix: r.Prefix, Interface: i.Name})
		}
	}
	e.Inner = innerLinks(facts, e)
	e.OnUplink = namedRoutes(facts, e)
	slices.SortFunc(e.OnUplink, func(a, b fw.Subnet) int { return cmp.Or(a.Prefix.Compare(b.Prefix), cmp.Compare(a.Link, b.Link)) })
	e.Routed = routedPrivate(facts, e)
	h.cfg.Report.Set(CheckPushedRoute, pushedWarnings(facts, e, want)...)
	for _, address := range hostAddresses(facts) {
		if slices.Contains(e.Uplinks, address.Link) && !cidr.CoveredBy(address.Prefix, announced) {
			e.Addresses = append(e.Addresses, address.Prefix)
		}
	}
	return e
}

// uplinksSeen returns the interfaces that have a default route in any table, or had such a route during this run.
// The egress rules are then already in place when a line comes back.
func (h *kernel) uplinksSeen(facts hostnet.Facts) []string {
	h.uplinks = slices.Concat(h.uplinks, hostnet.Links(facts.AllUplinks()))
	slices.Sort(h.uplinks)
	h.uplinks = slices.Compact(h.uplinks)
	if len(h.uplinks) > maxUplinks { // a host may give each new uplink another name
		h.uplinks = hostnet.Links(facts.AllUplinks())
	}
	return slices.Clone(h.uplinks)
}

// maxUplinks bounds the names that uplinksSeen remembers.
const maxUplinks = 32

// uplinksIntoSite returns the uplinks behind which hosts of the announced prefixes may be, as for a gateway beside the
// router of its site. These are the uplinks whose router has a granted address.
//
// If there is no such uplink and the gateway has no LAN of its own, the site must be behind one of the uplinks. The result
// then has all uplinks, and assumed is true. announced and granted have their addresses on the host.
func uplinksIntoSite(facts hostnet.Facts, announced, granted []netip.Prefix) (links []string, assumed bool) {
	uplinks := facts.AllUplinks()
	hasForeignRouter := func(r hostnet.HostRoute) bool { return !within(granted, r.NextHop) }
	links = hostnet.Links(slices.DeleteFunc(slices.Clone(uplinks), hasForeignRouter))
	if len(links) > 0 {
		return links, false
	}
	if hasOwnLAN(facts, announced) {
		return nil, false
	}
	return hostnet.Links(uplinks), len(uplinks) > 0
}

// hasOwnLAN reports whether a NIC other than an uplink leads to an announced prefix.
//
// A default router with a public address is seldom the router of the site. With such a router, less evidence of a LAN is
// enough: a bridge that leads to an announced prefix, or a running NIC that has no address yet.
func hasOwnLAN(facts hostnet.Facts, announced []netip.Prefix) bool {
	uplinks := facts.AllUplinks()
	hasPublicRouter := slices.ContainsFunc(uplinks, func(r hostnet.HostRoute) bool {
		if !r.NextHop.IsValid() { // PPP has no next hop
			return true
		}
		return r.NextHop.Is4() && !within(site.Private, r.NextHop)
	})
	var toAnnounced []string
	for _, p := range announced {
		for _, i := range facts.InterfaceFor(p) {
			toAnnounced = append(toAnnounced, i.Name)
		}
	}
	return slices.ContainsFunc(facts.Interfaces, func(i hostnet.Interface) bool {
		isNIC := i.Reach == hostnet.ReachWire
		hasAddress := slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool { return a.Prefix.Addr().IsGlobalUnicast() })
		switch {
		case i.Loopback, i.Ours, slices.Contains(hostnet.Links(uplinks), i.Name):
			return false
		case slices.Contains(toAnnounced, i.Name):
			return isNIC || (hasPublicRouter && i.Bridge)
		case hasAddress, i.Lower, !i.Running, i.Virtual == hostnet.VirtualCable:
			return false
		}
		return isNIC && hasPublicRouter
	})
}

// noteBesideRouter sets or clears the note that uplinksIntoSite has only assumed that links lead into the site.
func (h *kernel) noteBesideRouter(links []string, assumed bool) {
	var notes []finding.Finding
	if assumed {
		notes = append(notes, finding.Finding{
			Note: true,
			Cause: fmt.Sprintf("this gateway has no LAN of its own, "+
				"so meshd assumes that the default route through %s leads into the site, "+
				"and sends decrypted packets for announced addresses there", strings.Join(links, " and ")),
			Fix: "none is needed beside the router of the site; " +
				"on a server without a LAN, add an unreachable route for each announced prefix",
		})
	}
	h.cfg.Report.Set(CheckBesideRouter, notes...)
}

// innerLinks returns fw.Egress.Inner: the interfaces with a route for a prefix of the mesh, and the interfaces whose packets
// do not follow the host's routes, such as those of a VRF, or of a bridge with br_netfilter. The interfaces of containers
// come and go, so one pattern stands for those with similar names.
func innerLinks(facts hostnet.Facts, e fw.Egress) []string {
	routed := make(map[string]bool)
	for _, p := range cidr.Normalize(slices.Concat(e.Mesh, e.Own)) {
		for _, r := range slices.Concat(facts.SpecificRoutes(p), facts.SummaryRoutes(p)) {
			routed[r.Interface] = true
		}
	}
	var names, patterns, loopback []string
	for _, i := range facts.Interfaces {
		switch {
		case i.Ours || slices.Contains(e.Uplinks, i.Name): // the overlay interface and the uplinks are never inner links
		case i.Loopback:
			loopback = append(loopback, i.Name)
		case routed[i.Name] && i.Virtual == hostnet.VirtualCable:
			patterns = append(patterns, i.Name[:min(len(i.Name), patternLength)]+"*")
		case routed[i.Name], i.Bridge, i.Reach == hostnet.ReachInside:
			names = append(names, i.Name)
		}
	}
	slices.Sort(patterns)
	return slices.Concat(names, slices.Compact(patterns), loopback)
}

// patternLength is how many characters of an interface's name a pattern keeps. It fits the shortest prefix that the
// interfaces of containers have in common, which is Cilium's "lxc".
const patternLength = 3

// namedRoutes returns fw.Egress.Named: the parts of the mesh's prefixes that may leave through an uplink, because a route of
// the operator or a connected network leads there. For a prefix of this site, a route to a summary counts too. For a prefix
// of another site, such a route does not count, because the route into the overlay is more specific.
func namedRoutes(facts hostnet.Facts, e fw.Egress) (named []fw.Subnet) {
	add := func(r hostnet.HostRoute, p netip.Prefix) {
		s := fw.Subnet{Link: r.Interface, Prefix: p}
		if isOperatorRoute(facts, r, e.Uplinks) && !slices.Contains(named, s) {
			named = append(named, s)
		}
	}
	for _, p := range slices.Concat(e.Mesh, e.Own) {
		for _, r := range facts.SpecificRoutes(p) {
			add(r, r.Prefix)
		}
	}
	for _, p := range e.Own {
		for _, r := range facts.SummaryRoutes(p) {
			add(r, p)
		}
	}
	return named
}

// routedPrivate returns fw.Egress.Routed: the private networks that are connected to an uplink, or that the operator routes
// through an uplink. It leaves out the uplinks that lead into the site.
func routedPrivate(facts hostnet.Facts, e fw.Egress) (routed []fw.Subnet) {
	byLink := make(map[string][]netip.Prefix)
	for _, p := range site.Private {
		for _, r := range slices.Concat(facts.SpecificRoutes(p), facts.SummaryRoutes(p)) {
			if isOperatorRoute(facts, r, e.Uplinks) && !slices.Contains(e.IntoSite, r.Interface) {
				byLink[r.Interface] = append(byLink[r.Interface], r.Prefix)
			}
		}
	}
	for _, link := range e.Uplinks {
		for _, p := range cidr.Normalize(byLink[link]) {
			routed = append(routed, fw.Subnet{Link: link, Prefix: p})
		}
	}
	return routed
}

// isOperatorRoute reports whether a route leads through an uplink, and is a route of the operator or of a connected network.
func isOperatorRoute(facts hostnet.Facts, r hostnet.HostRoute, uplinks []string) bool {
	return slices.Contains(uplinks, r.Interface) && !facts.IsPushed(r, uplinks)
}

// isNamed reports whether one of the named routes permits all packets of a route.
func isNamed(r hostnet.HostRoute, named []fw.Subnet) bool {
	return slices.ContainsFunc(named, func(s fw.Subnet) bool { return s.Link == r.Interface && cidr.Covers(s.Prefix, r.Prefix) })
}

// pushedWarnings warns of the routes from DHCP or router advertisements that take packets for other sites to an uplink.
func pushedWarnings(facts hostnet.Facts, e fw.Egress, want State) (found []finding.Finding) {
	for _, p := range e.Mesh {
		for _, r := range facts.SpecificRoutes(p) {
			if !facts.IsPushed(r, e.Uplinks) || isNamed(r, e.OnUplink) || len(found) == maxOverrides {
				continue
			}
			if slices.Contains(want.Routes, r.Prefix) { // the route into the overlay has the lower metric
				continue
			}
			found = append(found, finding.Finding{
				Cause: fmt.Sprintf("the network of an uplink has pushed the route %v, "+
					"and meshd drops the packets for other sites that take this route, because they are not encrypted", r),
				Fix: "let the DHCP client or the receiver of router advertisements ignore that route; " +
					"if the route is intended, add it as a static route",
			})
		}
	}
	return found
}

// The names of the findings about dropped packets. They are stable.
const (
	// CheckLeak says that all traffic of the site for other sites is routed to an uplink, and dropped there.
	CheckLeak = "leak-blocked"
	// CheckUnrouted says that packets from other sites have no route into this site.
	CheckUnrouted = "lan-unrouted"
	// CheckDiverted says that some packets for other sites are routed to an uplink, and dropped there.
	CheckDiverted = "leak-dropped"
	// CheckPushedRoute says that DHCP or a router advertisement leads packets for other sites to an uplink.
	CheckPushedRoute = "pushed-route"
	// CheckBesideRouter says that meshd assumes, without proof, that an uplink leads into the site.
	CheckBesideRouter = "beside-router"
)

// leakMonitor decides from the drop counters of fw.Egress whether the site is cut off from the mesh, wholly or in part.
type leakMonitor struct {
	leaks            fw.Leaks  // the drop counters of the last sample
	entered          int64     // the packets that had entered the overlay at the last sample (fw.Routed.Out)
	cutOffSamples    int       // successive samples in which forwarded packets were dropped and none entered the overlay
	lastUnrouted     time.Time // when a decrypted packet was last dropped
	dropSamples      int       // successive samples in which forwarded packets were dropped
	lastRepeatedDrop time.Time // when forwarded packets were last dropped in two successive samples
}

// step takes a sample of the counters, and returns how many packets were dropped since the last sample. diverted says that
// policy routing still leads packets past the overlay. A sample without traffic is then no sign of a repair.
func (m *leakMonitor) step(now time.Time, leaks fw.Leaks, entered int64, diverted bool) (dropped uint64) {
	if leaks.Generation != m.leaks.Generation { // a new table counts from zero
		m.leaks = fw.Leaks{}
		m.entered = 0
	}
	switch {
	case entered > m.entered:
		m.cutOffSamples = 0
	case leaks.Forwarded > m.leaks.Forwarded:
		m.cutOffSamples++
	case !diverted:
		m.cutOffSamples = 0
	}
	m.dropSamples++
	if leaks.Forwarded == m.leaks.Forwarded {
		m.dropSamples = 0
	}
	if m.dropSamples > 1 {
		m.lastRepeatedDrop = now
	}
	if leaks.FromMesh > m.leaks.FromMesh {
		m.lastUnrouted = now
	}
	total := func(l fw.Leaks) uint64 { return l.FromMesh + l.Forwarded + l.Local }
	dropped = total(leaks) - min(total(leaks), total(m.leaks))
	m.leaks = leaks
	m.entered = entered
	return dropped
}

// cutOff reports whether all of the site's packets for other sites are dropped. A single such sample is enough only if policy
// routing diverts the packets. Otherwise meshd may just be restoring routes that another program has deleted.
func (m *leakMonitor) cutOff(diverted bool) bool {
	if m.cutOffSamples == 1 {
		return diverted
	}
	return m.cutOffSamples > 1
}

// watchLeaks counts and reports the packets that fw.Egress drops, until ctx ends.
func (h *kernel) watchLeaks(ctx context.Context) {
	var m leakMonitor
	for loop.Sleep(ctx, loop.Aligned(transitIdle)) {
		leaks, err := h.fw.table.Leaks()
		if err != nil {
			continue
		}
		routed, err := h.packetTotals()
		if err != nil || routed.Generation != leaks.Generation {
			continue
		}
		diverted := h.fw.diverted.Load()
		if dropped := m.step(time.Now(), leaks, routed.Out, diverted); dropped > 0 {
			h.cfg.Report.Add("firewall.leak-dropped", dropped)
		}
		var cutOff, partly, unrouted []finding.Finding
		if m.cutOff(diverted) {
			cutOff = append(cutOff, finding.Finding{
				Cause: "this host routes all packets for other sites to an uplink, and meshd drops them there, " +
					"because they are not encrypted",
				Fix: fmt.Sprintf("let these packets take the routes of %s; meshd doctor names a rule or a route that diverts them",
					h.cfg.Interface),
			})
		} else if time.Since(m.lastRepeatedDrop) < transitMemory {
			partly = append(partly, finding.Finding{
				Cause: "this host routes some packets for other sites to an uplink, and meshd drops them there, " +
					"because they are not encrypted",
				Fix: "if these packets belong on a private line, add a route for their destination to the routing table of that line",
			})
		}
		if time.Since(m.lastUnrouted) < transitMemory {
			unrouted = append(unrouted, finding.Finding{
				Note: true,
				Cause: "other sites send to announced addresses, or through DNAT to private addresses, " +
					"for which this host has only a default route, and meshd drops these packets",
				Fix: "none is needed if those addresses are unused or down; " +
					"if they are behind the uplink's router, add a route for their prefix",
			})
		}
		h.cfg.Report.Set(CheckLeak, cutOff...)
		h.cfg.Report.Set(CheckDiverted, partly...)
		h.cfg.Report.Set(CheckUnrouted, unrouted...)
	}
}
