package router

import (
	"context"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
)

// maxSolicited bounds the requests of one forwarding test on one interface.
const maxSolicited = 32

// solicit sends ARP requests or neighbour solicitations to the candidates that are on a LAN of this gateway. It returns
// the candidates on the interfaces where no candidate has answered, and whether any candidate has answered.
func (h *kernel) solicit(ctx context.Context, want State, ipv6 bool, candidates []netip.Addr) (silent []netip.Addr, reached bool) {
	_, links := h.testedLANs(want)
	hosts := solicitedHosts(h.Facts(), links, ipv6, candidates)
	if len(hosts) == 0 {
		return nil, false
	}
	answered, err := flowtrace.Solicit(ctx, hosts)
	if err != nil {
		h.cfg.Report.Log.Debug("cannot solicit neighbours", "err", err)
		return nil, false
	}
	for _, host := range hosts {
		linkAnswered, tested := answered[host.Link] // a link that is not Ethernet is not tested
		if linkAnswered {
			reached = true
		} else if tested {
			silent = append(silent, host.Hop)
		}
	}
	return silent, reached
}

// solicitedHosts selects, for each of the links, the first maxSolicited candidates of an address family in the link's subnets.
func solicitedHosts(facts hostnet.Facts, links []string, ipv6 bool, candidates []netip.Addr) (hosts []flowtrace.Host) {
	perLink := make(map[string]int)
	for _, addr := range candidates {
		i, err := facts.OnLink(addr)
		at := slices.IndexFunc(i.Addresses, func(a hostnet.Address) bool { return a.Prefix.Contains(addr) })
		onLink := err == nil && at >= 0
		wanted := onLink && addr.Is6() == ipv6 && slices.Contains(links, i.Name)
		if !wanted || perLink[i.Name] == maxSolicited {
			continue
		}
		host := flowtrace.Host{Link: i.Name, Hop: addr, Own: i.Addresses[at].Prefix.Addr()}
		if !slices.Contains(hosts, host) {
			hosts = append(hosts, host)
			perLink[i.Name]++
		}
	}
	return hosts
}

// otherGateways returns the LAN addresses that the site's other live gateways announce (standby.go).
func (h *kernel) otherGateways(want State) (found []netip.Addr) {
	for _, other := range want.Site.Redundant() {
		for _, p := range other.Announced {
			if other.Alive && p.IsSingleIP() {
				found = append(found, h.cfg.Map.ToLAN(p.Addr()))
			}
		}
	}
	return found
}

// cachedNeighbours returns the addresses of the neighbour cache, the resolved addresses first.
func cachedNeighbours(facts hostnet.Facts) []netip.Addr {
	var resolved, failed []netip.Addr
	neighbours, _ := facts.Neighbours() // without them, fewer hosts are solicited
	for _, n := range neighbours {
		if n.Failed {
			failed = append(failed, n.Addr)
		} else {
			resolved = append(resolved, n.Addr)
		}
	}
	return append(resolved, failed...)
}
