package router

import (
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
)

// A gateway whose traffic fails must find out whether its own host is to blame, before its standby takes over. It reads the
// forward chains of all firewalls, and it injects UDP packets as if a LAN host and a host of another site had sent them.
// The counters of the nftables table then show whether the packets have passed (docs/dev/forwarding-test.md).

// dropsAll reports whether a chain of the forward hook certainly drops all new connections of a family in one direction.
func (h *kernel) dropsAll(ipv6 bool) bool {
	want := h.applied.Load()
	if want == nil {
		return false
	}
	_, lans := h.testedLANs(*want)                       // what Docker accepts for its own bridges does not count
	chains, _ := fw.Diagnose(h.cfg.Interface, nil, lans) // a chain that cannot be read is not certain
	return slices.ContainsFunc(chains, func(c fw.Finding) bool {
		if ipv6 {
			return c.Certain6
		}
		return c.Certain4
	})
}

// testPackets reports whether test packets of both directions pass this host, and whether the test could run. The nftables
// table counts the packets that have passed and then drops them, so no test packet leaves the machine.
func (h *kernel) testPackets(want State, ipv6 bool) (passed, tested bool) {
	flows := h.testFlows(want, ipv6)
	if len(flows) == 0 {
		return false, false
	}
	h.testing.Lock()
	defer h.testing.Unlock()
	before, generation, err := h.fw.table.Transit()
	if err == nil {
		err = sendTest(h.cfg.Interface, flows)
	}
	if err != nil {
		h.cfg.Report.Log.Debug("cannot send test packets", "err", err)
		return false, false
	}
	after, current, err := h.fw.table.Transit()
	if err != nil || current != generation { // a new table counts from zero
		return false, false
	}
	counted := after[familyIndex(ipv6)].Since(&before[familyIndex(ipv6)])
	return counted.In.Tests > 0 && counted.Out.Tests > 0, true
}

// transitFlows is the number of flows in one test, so that a rule against some hosts does not decide the test.
const transitFlows = 4

// testFlows chooses the flows of a test, each from a random host of a LAN to a random host of another site. The seed is fixed,
// so gateways with the same prefixes choose the same addresses. A new source port gives each test its own conntrack entries.
func (h *kernel) testFlows(want State, ipv6 bool) (flows []testFlow) {
	const firstPort, ports = 49152, 16384 // the dynamic ports (RFC 6335)
	lans, links := h.testedLANs(want)
	// A routed address inside an announced prefix is the host route of this site's other gateway, and not another site.
	ofOtherGateway := func(p netip.Prefix) bool { return p.IsSingleIP() && cidr.CoveredBy(p, want.Announced) }
	remote := slices.DeleteFunc(slices.Clone(want.Routes), ofOtherGateway)
	random := rand.New(rand.NewPCG(0, 0))
	port := uint16(firstPort + rand.N(ports))
	for range 4 * transitFlows { // some draws are useless, because the host routes their addresses through other interfaces
		from, fromLink := randomHost(random, lans, ipv6)
		to, toLink := randomHost(random, remote, ipv6)
		if len(flows) < transitFlows && toLink == h.cfg.Interface && slices.Contains(links, fromLink) {
			flows = append(flows, testFlow{
				lan:    fromLink,
				from:   netip.AddrPortFrom(from, port),
				mapped: netip.AddrPortFrom(h.mapped(want).ToMesh(from), port),
				to:     netip.AddrPortFrom(to, testPort),
			})
		}
	}
	return flows
}

// testedLANs returns the announced networks that interfaces of this host lead to, not mapped, and those interfaces.
// It leaves out attached interfaces, which have an ACL of their own.
func (h *kernel) testedLANs(want State) (lans []netip.Prefix, links []string) {
	attached := want.Site.Attachments
	for _, p := range h.mapped(want).Behind(want.Announced) {
		for _, i := range h.Facts().InterfaceFor(p) {
			if i.Ours || i.Loopback || slices.ContainsFunc(attached, func(a site.Attachment) bool { return a.Interface == i.Name }) {
				continue
			}
			lans = append(lans, p)
			links = append(links, i.Name)
			for _, a := range i.Addresses { // most of a large prefix may be unused
				if cidr.Covers(p, a.Prefix.Masked()) {
					lans = append(lans, a.Prefix.Masked())
				}
			}
		}
	}
	return lans, links
}

// testPort is that of the discard protocol (RFC 863).
const testPort = 9

// testFlow is a UDP flow from a host behind the interface lan to a host of another site.
type testFlow struct {
	lan      string
	from, to netip.AddrPort
	mapped   netip.AddrPort // from, as other sites see it
}

// randomHost returns an address in one of the prefixes of a family, and the interface that leads to it or "".
func randomHost(random *rand.Rand, prefixes []netip.Prefix, ipv6 bool) (netip.Addr, string) {
	prefixes = slices.DeleteFunc(cidr.Sorted(slices.Clone(prefixes)), func(p netip.Prefix) bool {
		return p.Addr().Is6() != ipv6 || !p.Addr().IsGlobalUnicast()
	})
	if len(prefixes) == 0 {
		return netip.Addr{}, ""
	}
	p := prefixes[random.IntN(len(prefixes))]
	b := p.Addr().AsSlice()
	// Vary only the last byte, and avoid the network and broadcast addresses.
	if size := 1 << min(p.Addr().BitLen()-p.Bits(), 8); size > 2 {
		b[len(b)-1] += byte(1 + random.IntN(size-2))
	}
	a, _ := netip.AddrFromSlice(b)               // b has the length of an address
	route, _ := hostnet.RouteTo(a, netip.Addr{}) // an error gives no interface
	return a, route.Interface
}
