package uplink

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
)

// maxNamed bounds the interfaces and gateways in one finding.
const maxNamed = 4

// family is "IPv4" or "IPv6".
type family string

func familyOf(a netip.Addr) family {
	if a.Is4() {
		return "IPv4"
	}
	return "IPv6"
}

// history lets the findings name the uplink that has failed. A lost lease or a lost link removes the default route from the
// facts, so history remembers which interface had the best default route.
type history struct {
	preferred    map[family]preferredUplink
	silentRouter netip.Addr // the router that did not answer ARP or NDP at the last check
}

// preferredUplink is the interface with the best default route of a family.
type preferredUplink struct {
	name      string
	hadBackup bool // another interface had a default route at the same time
}

// usableDefaults returns the interfaces that have a carrier and a default route of a family, the best first.
func usableDefaults(facts hostnet.Facts, fam family) (names []string) {
	routes := slices.Clone(facts.Routes.Defaults())
	slices.SortStableFunc(routes, func(a, b hostnet.HostRoute) int { return cmp.Compare(a.Metric, b.Metric) })
	for _, r := range routes {
		i, ok := facts.Interface(r.Interface)
		isUsable := ok && i.Running && !i.Ours && !i.Loopback
		if isUsable && familyOf(r.Prefix.Addr()) == fam && !slices.Contains(names, i.Name) {
			names = append(names, i.Name)
		}
	}
	return names
}

// observe takes the current default routes, and returns a finding for each family that has moved to its backup.
func (h *history) observe(facts hostnet.Facts) (found []finding.Finding) {
	if h.preferred == nil {
		h.preferred = make(map[family]preferredUplink)
	}
	for _, fam := range []family{"IPv4", "IPv6"} {
		usable := usableDefaults(facts, fam)
		preferred := h.preferred[fam]
		switch {
		case len(usable) == 0: // no uplink works; the history stays, so that faults can name the lost uplink
		case !preferred.hadBackup || slices.Contains(usable, preferred.name): // there was no failover
			h.preferred[fam] = preferredUplink{name: usable[0], hadBackup: len(usable) > 1}
		default: // the preferred uplink is lost, and a backup remains
			found = append(found, finding.Finding{
				Cause: fmt.Sprintf("%s runs on the backup uplink %s, because %s", fam, usable[0], whyUnusable(facts, preferred.name, fam)),
				Fix:   "repair " + preferred.name + "; if that uplink is retired, restart meshd",
			})
		}
	}
	return found
}

// whyUnusable says why an uplink has no usable default route of an address family.
func whyUnusable(facts hostnet.Facts, name string, fam family) string {
	i, exists := facts.Interface(name)
	switch {
	case !exists:
		return "uplink " + name + " does not exist any more"
	case !i.Up:
		return "uplink " + name + " is switched off"
	case !i.Running:
		return "uplink " + name + " has no carrier"
	case !hasAddress(i, fam):
		return fmt.Sprintf("uplink %s has no %s address", name, fam)
	}
	return fmt.Sprintf("uplink %s has no %s default route", name, fam)
}

func hasAddress(i hostnet.Interface, fam family) bool {
	return slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool {
		return a.Prefix.Addr().IsGlobalUnicast() && familyOf(a.Prefix.Addr()) == fam
	})
}

// contact has the addresses of a peer, and says whether the peer answers.
type contact struct {
	alive     bool
	validated netip.Addr   // the address at which the peer was validated, in this run or an earlier run; may be zero
	announced []netip.Addr // the public addresses of its record
}

// faults returns a finding if the packets for the silent peers cannot leave this host: either the host has no route, or its
// router has not answered ARP or NDP in two successive checks. neighbours reads the neighbour cache.
func (h *history) faults(facts hostnet.Facts, peers []contact, neighbours func() ([]hostnet.Neighbour, error)) []finding.Finding {
	lastRouter := h.silentRouter
	h.silentRouter = netip.Addr{}
	if fam, unrouted := unroutedFamily(facts, peers); unrouted {
		return []finding.Finding{{
			Cause: "this host has no route to other gateways: " + h.whyUnrouted(facts, fam),
			Fix:   "restore the address and the default route of this host's uplink: check its cable, and its DHCP lease or PPP session",
		}}
	}
	route, suspect := routeWithoutAnswers(facts, peers)
	if !suspect {
		return nil
	}
	cache, _ := neighbours() // without the cache, nothing is known about the router
	isSilent := func(n hostnet.Neighbour) bool {
		return n.Failed && n.Addr == route.Via && n.Interface == route.Interface
	}
	if slices.ContainsFunc(cache, isSilent) {
		h.silentRouter = route.Via
	}
	if !h.silentRouter.IsValid() || h.silentRouter != lastRouter { // a single reading may fall between a request and its reply
		return nil
	}
	return []finding.Finding{{
		Cause: fmt.Sprintf("router %v on uplink %s does not answer ARP requests or neighbour solicitations", route.Via, route.Interface),
		Fix:   "check this site's router or modem, and the cable and the VLAN of " + route.Interface,
	}}
}

// unroutedFamily looks for a silent peer to which this host has no route, and returns the family of that peer's address.
func unroutedFamily(facts hostnet.Facts, peers []contact) (_ family, found bool) {
	uplinks := facts.Uplinks()
	routed := func(a netip.Addr) bool {
		hasDefault := slices.ContainsFunc(uplinks, func(r hostnet.HostRoute) bool { return r.Prefix.Addr().Is4() == a.Is4() })
		return hasDefault || facts.IsConnectedOrHostRouted(a) || len(facts.BypassTo(cidr.Host(a))) > 0
	}
	for _, p := range peers {
		switch {
		case p.alive || slices.ContainsFunc(p.announced, routed): // this peer does not lack a route
		case p.validated.IsValid() && !routed(p.validated): // the address at which the peer has answered has lost its route
			return familyOf(p.validated), true
		// A peer that was never reached may just have another address family. It counts only if the host has no uplink at all.
		case !p.validated.IsValid() && len(p.announced) > 0 && len(uplinks) == 0:
			return familyOf(p.announced[0]), true
		}
	}
	return "", false
}

// whyUnrouted says why the host has no default route of a family. It names the former uplink if it knows that uplink, and
// otherwise the NICs that lack an address.
func (h *history) whyUnrouted(facts hostnet.Facts, fam family) string {
	if name := h.preferred[fam].name; name != "" {
		return whyUnusable(facts, name, fam)
	}
	var withoutAddress []string
	for _, i := range facts.Interfaces {
		isNIC := !i.Ours && !i.Loopback && i.Reach == hostnet.ReachWire
		if i.Up && isNIC && !hasAddress(i, fam) {
			withoutAddress = append(withoutAddress, i.Name)
		}
	}
	why := fmt.Sprintf("no uplink has an %s default route", fam)
	if len(withoutAddress) > 0 {
		why += fmt.Sprintf(", and there is no %s address on %s", fam, textfmt.Abbreviate(withoutAddress, maxNamed, ", ", ", "))
	}
	return why
}

// routeWithoutAnswers returns the host's route to a silent peer, if no peer answers through the router of that route.
// That router is then suspect. A single answering peer would prove that the router works.
func routeWithoutAnswers(facts hostnet.Facts, peers []contact) (_ hostnet.BypassRoute, found bool) {
	var silent []hostnet.BypassRoute
	answering := make(map[netip.Addr]bool)
	for _, p := range peers {
		if !p.validated.IsValid() {
			continue
		}
		routes := facts.BypassTo(cidr.Host(p.validated))
		switch {
		case len(routes) == 0 || !routes[0].Via.IsValid(): // the peer is not reached through a router
		case p.alive:
			answering[routes[0].Via] = true
		default:
			silent = append(silent, routes[0])
		}
	}
	for _, route := range silent {
		if !answering[route.Via] {
			return route, true
		}
	}
	return hostnet.BypassRoute{}, false
}

// backupUse is a backup uplink that is in use, and the uplink that the host prefers.
type backupUse struct{ backup, preferred string }

// backupsInUse returns a finding for each backup uplink through which some gateways answer.
func backupsInUse(gateways map[backupUse][]string) (found []finding.Finding) {
	byName := func(a, b backupUse) int {
		return cmp.Or(strings.Compare(a.backup, b.backup), strings.Compare(a.preferred, b.preferred))
	}
	for _, use := range slices.SortedFunc(maps.Keys(gateways), byName) {
		names := textfmt.Abbreviate(slices.Sorted(slices.Values(gateways[use])), maxNamed, ", ", ", ")
		found = append(found, finding.Finding{
			Cause: fmt.Sprintf("the tunnels to %s run on the backup uplink (%s), because the preferred uplink (%s) has not reached them",
				names, use.backup, use.preferred),
			Fix: "repair the preferred uplink; meshd tries that uplink again after 10 minutes, and then less often",
		})
	}
	return found
}
