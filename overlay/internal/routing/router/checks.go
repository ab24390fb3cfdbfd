package router

import (
	"cmp"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// Check implements Host.
func (h *kernel) Check() {
	_ = h.refresh() // the last facts remain, and Apply reports the error
	h.check()
}

// check updates the findings about the host's firewalls, sysctls and routes, from the facts as they were last read.
// It also deletes the stale conntrack entries, because the nftables table may have been reinstalled.
func (h *kernel) check() {
	h.checking.Lock()
	defer h.checking.Unlock()
	want := h.applied.Load()
	if want == nil {
		return
	}
	report := h.cfg.Report
	facts := h.Facts()
	onHost := *want
	onHost.Announced = h.mapped(*want).Behind(want.Announced)
	c := hostChecks{link: h.cfg.Interface, facts: facts, want: onHost, sysctls: os.DirFS("/proc/sys"), routeTo: hostnet.RouteTo}
	c.neighbours, _ = facts.Neighbours() // without the neighbours, reversePath tries fewer sources
	var attached, attachedToMesh []string
	for _, a := range want.Site.Attachments {
		attached = append(attached, a.Interface)
		if a.HostTunnel == nil { // the rules for a host tunnel are the choice of the operator
			attachedToMesh = append(attachedToMesh, a.Interface)
		}
	}
	lans := slices.DeleteFunc(c.lanForwarding().Forward, func(link string) bool { return slices.Contains(attached, link) })
	h.fw.checkForeignRules(attachedToMesh, lans)
	h.fw.checkPolicyRouting(onHost.Announced)
	h.fw.checkPort(h.cfg.Port.LocalPort(), c.uplinks())
	h.stale.revise(h.fw.table.Generation())
	h.stopDenied()
	report.Set(check.Map, mapWarnings(h.cfg.Map, *want)...)
	if h.cfg.KeepHost { // otherwise Apply enables forwarding, or returns why it cannot
		report.Set(check.Forwarding, c.forwarding()...)
	}
	report.Scope("transit").Set(check.Forwarding, c.transitLinks()...)
	report.Set(check.RPFilter, c.reversePath()...)
	report.Set(check.Conntrack, c.conntrack()...)
	report.Set(check.UplinkDown, c.downUplinks()...)
	shared := cmp.Or(h.fw.shared.Load(), new([]fw.Subnet))
	report.Set(check.RouteOverride, slices.Concat(c.uplinkSubnets(*shared), c.overrides())...)
}

// hostChecks finds the settings and routes of the host that keep packets from or to the mesh from passing. Each check only
// reads the host, and returns findings that tell the operator what to change.
type hostChecks struct {
	link       string // the overlay interface
	facts      hostnet.Facts
	neighbours []hostnet.Neighbour
	want       State // the applied state, with Announced translated to the addresses on the host
	sysctls    fs.FS // /proc/sys
	routeTo    func(to, from netip.Addr) (hostnet.HostRoute, error)
}

// sysctl returns a numeric setting, or -1 if the kernel does not have it.
func (c hostChecks) sysctl(path string) int {
	b, _ := fs.ReadFile(c.sysctls, path) // after an error, Atoi fails too
	n, err := strconv.Atoi(strings.TrimSpace(string(b)))
	if err != nil {
		return -1
	}
	return n
}

// sysctlCommand returns the shell command that sets some paths below /proc/sys to a value.
// sysctl(8) swaps dots and slashes, also those in interface names.
func sysctlCommand(value int, paths ...string) string {
	words := []string{"sysctl", "-w"}
	for _, path := range paths {
		words = append(words, strings.NewReplacer("/", ".", ".", "/").Replace(path)+"="+strconv.Itoa(value))
	}
	return finding.Command(words...)
}

// lanForwarding returns the interfaces and address families that must forward for the announced networks.
// An announced address of this host needs no forwarding.
func (c hostChecks) lanForwarding() hostnet.Desired {
	d := hostnet.Desired{LAN: c.want.LAN}
	enableForwarding(&d, c.facts, slices.DeleteFunc(slices.Clone(c.want.Announced), func(p netip.Prefix) bool {
		if p == c.want.Address {
			return true
		}
		return p.IsSingleIP() && ownAddress(c.facts, p).IsValid()
	}))
	return d
}

// forwarding warns if IP forwarding is off on a LAN interface or on the overlay interface.
func (c hostChecks) forwarding() []finding.Finding {
	d := c.lanForwarding()
	if len(d.Forward) == 0 {
		return nil
	}
	const all6 = "net/ipv6/conf/all/forwarding"
	var links, off []string
	for _, link := range append(d.Forward, c.link) {
		before := len(off)
		if path := "net/ipv4/conf/" + link + "/forwarding"; d.Forward4 && c.sysctl(path) == 0 {
			off = append(off, path)
		}
		// An interface forwards IPv6 if either the global switch or its own force_forwarding is on.
		if path := "net/ipv6/conf/" + link + "/force_forwarding"; d.Forward6 && c.sysctl(all6) == 0 && c.sysctl(path) <= 0 {
			if c.sysctl(path) < 0 { // before Linux 6.17, IPv6 forwarding can only be enabled for all interfaces
				path = all6
			}
			off = append(off, path)
		}
		if len(off) > before {
			links = append(links, link)
		}
	}
	if len(off) == 0 {
		return nil
	}
	slices.Sort(off)
	return []finding.Finding{{
		Cause:   "IP forwarding is off on " + strings.Join(links, ", ") + ", and keepHost forbids meshd to enable it",
		Fix:     "enable it, also in /etc/sysctl.d; or remove keepHost",
		Command: sysctlCommand(1, slices.Compact(off)...),
	}}
}

// transitLinks returns a note for each link to a router of the site on which forwarding is off. meshd enables forwarding only
// on the links that its routes to the site use, but a router with ECMP also sends over other links. Such a link looks like a
// management network, so meshd leaves its forwarding off and only tells the operator.
//
// The check applies to a host with a routing daemon. A link counts if it has a /30 or /31, or a granted IPv4 subnet.
func (c hostChecks) transitLinks() (found []finding.Finding) {
	granted := c.want.Site.Self.Granted
	lans := c.lanForwarding().Forward
	hasRoutingDaemon := slices.ContainsFunc(granted, func(p netip.Prefix) bool { return len(c.facts.Learned(p, 1)) > 0 })
	if !hasRoutingDaemon {
		return nil
	}
	for _, i := range c.facts.Interfaces {
		transit := slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool {
			isSubnet := a.Prefix.Addr().Is4() && !a.Prefix.IsSingleIP()
			isPointToPoint := a.Prefix.Bits() >= 30
			return isSubnet && (isPointToPoint || cidr.CoveredBy(a.Prefix.Masked(), granted))
		})
		if !transit || !i.Running || i.Ours {
			continue
		}
		hasOtherRole := slices.Contains(lans, i.Name) || isUplink(c.facts, i.Name)
		path := "net/ipv4/conf/" + i.Name + "/forwarding"
		if !hasOtherRole && c.sysctl(path) == 0 {
			found = append(found, finding.Finding{
				Note: true,
				Cause: fmt.Sprintf("IP forwarding is off on %s, so packets that a router of this site sends over that link are dropped",
					i.Name),
				Fix: "if a BGP or OSPF neighbour is there, announce the subnet of the link, or enable forwarding, " +
					"also in /etc/sysctl.d",
				Command: sysctlCommand(1, path),
			})
		}
	}
	return found
}

// maxSources bounds the route lookups for one interface.
const maxSources = 32

// internetHost stands for any host behind a default route (RFC 5737). No packet is sent to it.
var internetHost = netip.MustParseAddr("198.51.100.1")

// reversePath finds the interfaces on which strict reverse path filtering (RFC 3704) drops what is expected there.
// The higher of the interface's value and that of "all" counts, and 2 is loose (Documentation/networking/ip-sysctl.rst).
func (c hostChecks) reversePath() (found []finding.Finding) {
	lans := c.lanForwarding().Forward
	for _, i := range c.facts.Interfaces {
		path := "net/ipv4/conf/" + i.Name + "/rp_filter"
		isNIC := !i.Ours && !i.Loopback && i.Reach == hostnet.ReachWire
		if !isNIC || !i.Running {
			continue
		}
		isStrict := max(c.sysctl("net/ipv4/conf/all/rp_filter"), c.sysctl(path)) == 1
		if !isStrict {
			continue
		}
		if source, back, ok := c.asymmetric(i); ok {
			from := source.String()
			if source == internetHost {
				from = "the internet"
			}
			f := finding.Finding{
				Note: source == internetHost || !slices.Contains(lans, i.Name),
				Cause: fmt.Sprintf("strict rp_filter on %s drops packets from %s, because the route back leaves through %s",
					i.Name, from, back),
				Fix:     "correct that route; if it is intended, use loose mode for the whole interface, also in /etc/sysctl.d",
				Command: sysctlCommand(2, path),
			}
			// With loose mode, the replies to a host of the LAN would still go to a router on the other interface.
			connected := slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool { return a.Prefix.Contains(source) })
			// So look for the route that causes the asymmetry. The /1 makes Overrides ignore the default route.
			r, overridden := c.facts.Overrides(source, netip.PrefixFrom(source, 1))
			leadsToRouter := overridden && r.Interface == back && r.NextHop.IsValid()
			if connected && leadsToRouter && r.DeleteCommand() != "" {
				f.Fix = "delete that route, which leads away from a directly connected host"
				f.Command = r.DeleteCommand()
			}
			found = append(found, f)
		}
	}
	return found
}

// asymmetric looks for a source address whose packets arrive on i, and whose route back leaves through another interface.
// It tries the cached neighbours, the first two addresses of the subnet and, on a backup uplink, a host of the internet.
// back is the name of the other interface.
func (c hostChecks) asymmetric(i hostnet.Interface) (source netip.Addr, back string, ok bool) {
	at := slices.IndexFunc(i.Addresses, func(a hostnet.Address) bool { return a.Prefix.Addr().Is4() })
	if at < 0 {
		return source, "", false
	}
	own := i.Addresses[at].Prefix
	var sources []netip.Addr
	for _, n := range c.neighbours {
		isSource := n.Interface == i.Name && n.Addr.Is4() && !n.Failed
		if isSource && len(sources) < maxSources {
			sources = append(sources, n.Addr)
		}
	}
	// A /31 or /32 has no network address to count from.
	if first := own.Masked().Addr().Next(); own.Bits() < 31 {
		sources = append(sources, first, first.Next()) // one of them may be this host
	}
	if c.isBackupUplink(i.Name) {
		sources = append(sources, internetHost)
	}
	for _, source := range sources {
		r, err := c.routeTo(source, own.Addr())
		other, known := c.facts.Interface(r.Interface)
		leavesElsewhere := err == nil && known && other.Name != i.Name
		// A host of the LAN that is routed into a tunnel is an attached device or a standby gateway.
		isTunnel := other.Ours || other.Reach == hostnet.ReachTunnel
		if leavesElsewhere && !other.Loopback && !isTunnel {
			return source, other.Name, true
		}
	}
	return source, "", false
}

// isBackupUplink reports whether an interface has an IPv4 default route, and another interface has a better default route.
func (c hostChecks) isBackupUplink(link string) bool {
	best := -1 // the lowest metric of all default routes; -1 without a route
	own := -1  // the lowest metric on link; -1 without a route
	for _, r := range c.facts.Routes.Defaults() {
		if !r.Prefix.Addr().Is4() {
			continue
		}
		if best < 0 || r.Metric < best {
			best = r.Metric
		}
		if r.Interface == link && (own < 0 || r.Metric < own) {
			own = r.Metric
		}
	}
	return own > best
}

// conntrack warns if the conntrack table is at least 90% full. The limit applies to the whole machine, whereas the count
// covers only this network namespace (net/netfilter/nf_conntrack_standalone.c).
func (c hostChecks) conntrack() []finding.Finding {
	const path = "net/netfilter/nf_conntrack_max"
	count := c.sysctl("net/netfilter/nf_conntrack_count")
	limit := c.sysctl(path)
	if limit <= 0 || count < limit-limit/10 {
		return nil
	}
	return []finding.Finding{{
		Cause: fmt.Sprintf("the conntrack table has used over 90%% of its %d entries; when it is full, the kernel drops new connections",
			limit),
		Fix:     "raise the limit, also in /etc/sysctl.d; for a container, on its host",
		Command: sysctlCommand(4*limit, path),
	}}
}

// outside returns the interfaces that may lead to peers: those with a default route or, if there is none, those that
// lead to no announced prefix.
func (c hostChecks) outside() []hostnet.Interface {
	all := slices.DeleteFunc(slices.Clone(c.facts.Interfaces), func(i hostnet.Interface) bool { return i.Ours || i.Loopback })
	routed := slices.DeleteFunc(slices.Clone(all), func(i hostnet.Interface) bool { return !isUplink(c.facts, i.Name) })
	if len(routed) > 0 {
		return routed
	}
	lans := c.lanForwarding().Forward
	return slices.DeleteFunc(all, func(i hostnet.Interface) bool { return i.Reach != hostnet.ReachWire || slices.Contains(lans, i.Name) })
}

// uplinks returns one address of each family for each interface that may lead to peers.
func (c hostChecks) uplinks() (out []fw.Uplink) {
	for _, i := range c.outside() {
		for _, v4 := range []bool{true, false} {
			usable := func(a hostnet.Address) bool { return a.Prefix.Addr().Is4() == v4 && a.Prefix.Addr().IsGlobalUnicast() }
			if at := slices.IndexFunc(i.Addresses, usable); at >= 0 {
				out = append(out, fw.Uplink{Name: i.Name, Index: i.Index, Addr: i.Addresses[at].Prefix.Addr()})
			}
		}
	}
	return out
}

// downUplinks returns a note for each uplink that has an address, and is switched off or has no carrier.
func (c hostChecks) downUplinks() (found []finding.Finding) {
	for _, i := range c.outside() {
		switch {
		case len(i.Addresses) == 0 || i.Running: // the interface is unused, or it works
		case i.Up:
			found = append(found, finding.Finding{
				Note:  true,
				Cause: "uplink " + i.Name + " has no carrier",
				Fix:   "check its cable and the device at the other end",
			})
		default:
			found = append(found, finding.Finding{
				Note:    true,
				Cause:   "uplink " + i.Name + " is switched off",
				Fix:     "switch it on, and restore its default route",
				Command: linkUpCommand(i.Name),
			})
		}
	}
	return found
}

func linkUpCommand(link string) string {
	return finding.Command("ip", "link", "set", "dev", link, "up")
}

// maxOverrides bounds the findings about static routes, of which a router may have thousands.
const maxOverrides = 8

// uplinkSubnets finds the subnets of an uplink that lie within a prefix of another site. The egress rules drop the packets
// that this host forwards there, so the LAN reaches neither that part of the site nor the uplink's other hosts.
// shared is fw.Egress.Shared.
func (c hostChecks) uplinkSubnets(shared []fw.Subnet) (found []finding.Finding) {
	for _, s := range shared {
		route := longestCovering(c.want.Routes, s.Prefix)
		if !route.IsValid() || s.Prefix.IsSingleIP() || cidr.CoveredBy(s.Prefix, c.facts.Unencrypted) {
			continue
		}
		found = append(found, finding.Finding{
			Cause: fmt.Sprintf("the subnet %v of the uplink %s lies within %v of another site, "+
				"so meshd drops the packets that this host forwards to that part", s.Prefix, s.Link, route),
			Fix: "renumber the uplink's network; if the other site does not use that part, list it under unencrypted in meshd.yaml",
		})
	}
	return found
}

// overrides finds static routes for a part of a prefix of the mesh. Host routes are left out: they are the usual way
// to reach a gateway inside a routed subnet.
func (c hostChecks) overrides() (found []finding.Finding) {
	seen := make(map[hostnet.HostRoute]bool) // prefixes of one site may overlap
	for _, p := range c.want.Routes {
		for r := range c.facts.Routes.StaticWithin(p) {
			if len(found) == maxOverrides {
				return found
			}
			isSubnet := r.Prefix != p && !r.Prefix.IsSingleIP()
			if !isSubnet || r.Interface == c.link || seen[r] {
				continue
			}
			seen[r] = true
			f := finding.Finding{
				Note: true, Cause: fmt.Sprintf("route %v of this host takes a part of %v away from the mesh", r, p),
				Fix: "delete that route, unless those hosts are meant to be reached without the mesh", Command: r.DeleteCommand(),
			}
			if c.want.Site != nil && c.want.Site.IsTunnelRoute(r.Interface, r.Prefix) {
				f.Fix = "remove that route from the configuration of the tunnel, unless those hosts are behind the tunnel"
				f.Command = ""
			}
			found = append(found, f)
		}
	}
	return found
}
