package router

import (
	"context"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// CheckTransit names the warning of a gateway that was seen to forward nothing. It is stable.
const CheckTransit = "not-forwarding"

// transitSample is the time between two readings of the counters; transitIdle is that of a single gateway without failures.
const (
	transitSample = time.Second
	transitIdle   = 5 * time.Second
	transitFlows  = 4 // in one test, so that a rule against some hosts does not decide it
)

// watchTransit reports a gateway that is seen to forward nothing, and makes it yield to a standby that does, until ctx ends.
func (h *kernel) watchTransit(ctx context.Context) {
	var (
		states     [2]transitState // IPv4 and IPv6
		last       [2]fw.Transit
		generation uint64
	)
	for pause := transitSample; loop.Sleep(ctx, pause); {
		counters, current, err := h.fw.table.Transit()
		if err != nil {
			continue
		}
		if current != generation { // a new table counts from zero, and may have missed a test
			last, generation = [2]fw.Transit{}, current
			states[0].repeatTest()
			states[1].repeatTest()
		}
		paired := h.paired.Load()
		answers := sync.OnceValue(func() [][2]Forwarding { return h.cfg.Listener.OthersForwarding(ctx) })
		for family, c := range counters {
			states[family].step(time.Now(), transitSampled{
				Transit: c.Since(&last[family]), paired: paired,
				dropsAll: sync.OnceValue(func() bool { return h.dropsAll(family == 1) }),
				test:     func() bool { return h.startTest(family == 1) },
				others: func() (all Forwarding, answered bool) {
					for _, a := range answers() {
						all = Forwarding{Works: all.Works || a[family].Works, Sends: all.Sends || a[family].Sends, Fails: all.Fails || a[family].Fails}
					}
					return all, len(answers()) > 0
				},
			})
		}
		h.publishTransit(states)
		if pause = transitSample; !paired && states[0].dropped+states[1].dropped == 0 {
			pause = transitIdle
		}
	}
}

// dropsAll reports whether a chain of the forward hook certainly drops all new connections of a family in one direction.
func (h *kernel) dropsAll(ipv6 bool) bool {
	want := h.applied.Load()
	if want == nil {
		return false
	}
	_, lans := h.testedLANs(*want)                       // what Docker accepts for its own bridges does not count
	chains, _ := fw.Diagnose(h.cfg.Interface, nil, lans) // a chain that cannot be read is not certain
	return slices.ContainsFunc(chains, func(c fw.Finding) bool { return c.Certain4 && !ipv6 || c.Certain6 && ipv6 })
}

// startTest sends test packets, and reports whether it could.
func (h *kernel) startTest(ipv6 bool) bool {
	want := h.applied.Load()
	if want == nil {
		return false
	}
	lans, links := h.testedLANs(*want)
	var flows []testFlow
	for range 4 * transitFlows {
		from, lan := randomHost(lans, ipv6)
		to, overlay := randomHost(want.Routes, ipv6)
		if len(flows) < transitFlows && overlay == h.cfg.Interface && slices.Contains(links, lan) {
			flows = append(flows, testFlow{lan, netip.AddrPortFrom(from, testPort), netip.AddrPortFrom(to, testPort)})
		}
	}
	if len(flows) == 0 {
		return false
	}
	err := sendTest(h.cfg.Interface, flows)
	if err != nil {
		h.cfg.Report.Log.Debug("cannot send test packets", "err", err)
	}
	return err == nil
}

// testedLANs returns the announced networks that interfaces of this host lead to, and those interfaces. It leaves out
// mapped LANs, whose conntrack entries would need a translation, and attached interfaces, which have an ACL of their own.
func (h *kernel) testedLANs(want State) (lans []netip.Prefix, links []string) {
	attached := clampRules(want.Site.Attachments)
	for _, p := range want.Announced {
		for _, i := range h.Facts().InterfaceFor(p) {
			if i.Ours || i.Loopback || len(h.cfg.Map.Within(p)) > 0 || slices.ContainsFunc(attached, func(a fw.Attached) bool { return a.Link == i.Name }) {
				continue
			}
			lans, links = append(lans, p), append(links, i.Name)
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
}

// randomHost returns an address in one of the prefixes of a family, and the interface that leads to it or "".
func randomHost(prefixes []netip.Prefix, ipv6 bool) (netip.Addr, string) {
	prefixes = slices.DeleteFunc(slices.Clone(prefixes), func(p netip.Prefix) bool { return p.Addr().Is6() != ipv6 || !p.Addr().IsGlobalUnicast() })
	if len(prefixes) == 0 {
		return netip.Addr{}, ""
	}
	p := prefixes[rand.N(len(prefixes))]
	b := p.Addr().AsSlice()
	if size := 1 << min(p.Addr().BitLen()-p.Bits(), 8); size > 2 {
		b[len(b)-1] += byte(1 + rand.N(size-2))
	}
	a, _ := netip.AddrFromSlice(b)
	route, _ := hostnet.RouteTo(a, netip.Addr{}) // an error gives no interface
	return a, route.Interface
}

// publishTransit sets the priorities, the warnings and the answer to the other gateways of the site.
func (h *kernel) publishTransit(states [2]transitState) {
	var (
		found      []finding.Finding
		forwarding [2]Forwarding
		changed    bool
	)
	for family, name := range []string{"IPv4", "IPv6"} {
		s := states[family]
		forwarding[family] = s.forwarding(time.Now())
		changed = h.cfg.LANs.blocked[family].Swap(s.yields()) != s.yields() || changed
		if cause := s.warning(name); cause != "" {
			found = append(found, finding.Finding{Cause: cause, Fix: "follow the other warnings; meshd doctor --to HOST shows where packets stop"})
		}
	}
	h.cfg.LANs.forwarding.Store(&forwarding)
	if h.cfg.Report.Set(CheckTransit, found...); changed {
		h.cfg.Listener.AnnouncementChanged()
	}
}
