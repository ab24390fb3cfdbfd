package router

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// firewallRules derives the nftables table from a state. onHost are the facts without the mapping.
// It also updates the findings about the source address and the uplinks, and, through sourceAddress, the host routes of a standby.
func (h *kernel) firewallRules(want State, onHost hostnet.Facts) fw.Desired {
	mapped := h.mapped(want)
	attached := want.Site.Attachments
	inSite := routeSite(want, onHost)
	rules := fw.Desired{
		MTU:               want.MTU,
		Restrict:          true,
		Address:           want.Overlay,
		Map:               mapped,
		Prefixes:          mapped.Behind(want.Announced),
		Granted:           h.grantedOnHost(want),
		Networks:          localNetworks(onHost, attached),
		Remote:            want.Routes,
		RemoteAddress:     firstIPv4(want.Routes),
		Attached:          h.attachedRules(attached),
		AttachedElsewhere: inSite.elsewhere,
		Masquerade:        mapped.Behind(want.Site.Masqueraded()),
		Policy:            want.Filter,
		OtherSites:        otherSites(want, onHost),
		Unjoined:          h.cfg.Port.FragmentedPeers(),
	}
	// A mapping that is granted but not announced is out of effect, but older connections still have its addresses.
	var meshSides []netip.Prefix
	for _, entry := range h.cfg.Map.Within(want.Site.Self.Granted...) {
		meshSides = append(meshSides, entry.Mesh)
		if !slices.Contains(mapped, entry) {
			rules.Unmapped = append(rules.Unmapped, entry.Mesh)
		}
	}
	rules.Exit, rules.ExitClient = h.exitRules(want, onHost, inSite)
	rules.MeshOnly4 = h.meshOnly(attached, onHost, everywhere[0])
	rules.MeshOnly6 = h.meshOnly(attached, onHost, everywhere[1])
	rules.Addresses = hostAddresses(onHost)
	rules.KillSwitch = h.killSwitch(want, onHost)
	rules.Egress = h.egressRules(want, onHost, inSite, meshSides)
	for _, other := range want.Site.Others {
		for _, addr := range other.NextHops {
			rules.Gateways = append(rules.Gateways, cidr.Host(addr))
		}
	}
	for _, r := range inSite.viaLAN {
		rules.ViaLAN = append(rules.ViaLAN, r.Prefix)
	}
	if inner := h.kernelPort.Load(); inner != nil { // only with the kernel's WireGuard
		rules.Ports = fw.Ports{Outer: h.cfg.Port.LocalPort(), Inner: *inner}
		rules.Expiries = want.Expiries()
	}
	rules.Source = h.sourceAddress(want, onHost)
	rules.PeerSources = peerSources(attached, want.Announced)
	rules.CountUntracked = true
	rules.CountSources = len(want.Site.Redundant()) > 0
	rules.CountTransit = rules.CountSources || h.paired.Load() // at a gateway without a standby, lossMonitor decides
	if !rules.Source.IsValid() {
		translateOwnPackets(&rules, onHost, want.Announced)
	}
	h.cfg.Report.Set(check.SourceAddress, missingSource(rules.Source, want.Announced)...)
	// If the prefix of the last source address is withdrawn, the SNAT rule keeps that address. Other sites accept a withdrawn
	// prefix until the withdrawal reaches them. Without our SNAT rule, a masquerade rule would give the containers another
	// address of that prefix, for which the ACLs may have another verdict.
	if !rules.Source.IsValid() && !cidr.CoveredBy(cidr.Host(h.lastSource), want.Announced) {
		rules.Source = h.lastSource
	}
	h.lastSource = rules.Source
	return rules
}

// sourceAddress returns the IPv4 address that the containers of this host have in the mesh. That is normally the address of
// the overlay interface. But the gateways of a pair have the same address there, so each of them uses its own address in
// the LAN. ACL rules name that address, so it must not change when the other gateway stops announcing. A gateway therefore
// also uses its LAN address if another gateway is merely granted that address.
//
// sourceAddress also updates h.paired, and the host routes that a standby announces for itself.
func (h *kernel) sourceAddress(want State, onHost hostnet.Facts) netip.Addr {
	mapped := h.mapped(want)
	inMesh := withMapped(onHost, mapped)
	linkAddress := overlaySource(onHost, mapped, want.Announced)
	hostAddress, _ := ownSources(inMesh, want.Announced)
	if a := want.Address.Addr(); a.Is4() && slices.Contains(want.Announced, want.Address) {
		hostAddress = a
	}
	h.paired.Store(h.updateOwnAddresses(inMesh, want.Site.Self))
	sharesGrant := func(other site.Member) bool { return cidr.CoveredBy(cidr.Host(hostAddress), other.Granted) }
	if h.paired.Load() || slices.ContainsFunc(want.Site.Redundant(), sharesGrant) {
		return cmp.Or(hostAddress, linkAddress)
	}
	return cmp.Or(linkAddress, hostAddress)
}
