package router

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/support/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// CheckTransit names the warning of a gateway that was seen to forward nothing. It is stable.
const CheckTransit = "not-forwarding"

// The timers of the forwarding test (docs/dev/forwarding-test.md).
const (
	transitSample   = time.Second
	transitFailures = 3                // tests in a row that must fail
	transitPause    = 10 * time.Second // after any other test
	transitFlows    = 4                // in one test, so that a rule against some hosts does not decide it
)

// transitState decides from the tests whether one address family is blocked.
type transitState struct {
	lanState           // lost and the hold-down; since is when the tests began to pass again
	suspect  bool      // a test is wanted
	failures int       // in a row
	next     time.Time // no test starts earlier
}

// observe takes the counters of one sample, and reports whether to start a test. changed says that the rules have changed.
func (s *transitState) observe(now time.Time, seen fw.Transit, changed bool) bool {
	if seen.Inbound > 0 && seen.Outbound > 0 {
		s.conclude(now, true)
		return false
	}
	s.suspect = s.suspect || s.lost || changed || seen.Offered+seen.Outbound > 0
	return s.suspect && !now.Before(s.next)
}

// conclude takes the result of a test.
func (s *transitState) conclude(now time.Time, forwards bool) {
	switch {
	case !forwards:
		s.failures, s.since = s.failures+1, time.Time{}
		if !s.lost && s.failures >= transitFailures {
			s.lost = true
			s.penalise(now)
		}
	case s.lost && s.since.IsZero():
		s.failures, s.since = 0, now
	default:
		s.failures, s.suspect, s.lost = 0, false, s.lost && now.Sub(s.since) < s.hold
	}
}

// watchTransit makes a gateway with a standby yield while it is seen to forward nothing, until ctx ends.
func (h *kernel) watchTransit(ctx context.Context) {
	var (
		states     [2]transitState // IPv4 and IPv6
		testing    [2]bool
		last       [2]fw.Transit
		generation uint64
	)
	for loop.Sleep(ctx, transitSample) {
		if !h.paired.Load() {
			states, testing = [2]transitState{}, [2]bool{}
			h.setBlocked(states)
			continue
		}
		counters, current, err := h.fw.table.Transit()
		if err != nil || current != generation { // a new table counts from zero, and may have missed the test
			last, generation, testing = counters, current, [2]bool{}
			continue
		}
		changed, now := h.fw.rulesChanged.Swap(false), time.Now()
		for family, c := range counters {
			s, was := &states[family], last[family]
			seen := fw.Transit{Offered: c.Offered - was.Offered, Inbound: c.Inbound - was.Inbound, Outbound: c.Outbound - was.Outbound, Entered: c.Entered - was.Entered, Left: c.Left - was.Left}
			if testing[family] {
				if s.conclude(now, h.forwards(seen)); s.failures == 0 || s.lost {
					s.next = now.Add(transitPause)
				}
				seen = fw.Transit{} // the test packets are no reason for another test
			}
			if testing[family] = s.observe(now, seen, changed); testing[family] {
				if testing[family] = h.startTest(family == 1); !testing[family] {
					s.next = now.Add(transitPause)
				}
			}
		}
		last = counters
		h.setBlocked(states)
	}
}

// forwards judges a test. A chain of the forward hook that accepts some flows and drops the test is merely strict.
func (h *kernel) forwards(seen fw.Transit) bool {
	if seen.Inbound > 0 && seen.Outbound > 0 {
		return true
	}
	if seen.Entered == seen.Left {
		return false
	}
	_, lans := h.testedLANs(*h.applied.Load()) // what Docker accepts for its own bridges does not count
	chains, err := fw.Diagnose(h.cfg.Interface, nil, lans)
	return !slices.ContainsFunc(chains, func(c fw.Finding) bool { return c.Certain }) && (len(chains) > 0 || err != nil)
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
		h.cfg.Report.Set("forwarding test", finding.Finding{Note: true, Cause: "this gateway cannot test whether it forwards, and would not yield to its standby: " + err.Error()})
	} else {
		h.cfg.Report.Set("forwarding test")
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

// setBlocked publishes the verdicts.
func (h *kernel) setBlocked(states [2]transitState) {
	var found []finding.Finding
	changed := false
	for family, name := range []string{"IPv4", "IPv6"} {
		s := states[family]
		changed = h.cfg.LANs.blocked[family].Swap(s.lost) != s.lost || changed
		switch {
		case s.lost && s.failures > 0:
			found = append(found, finding.Finding{
				Cause: "this gateway forwards no " + name + " packets between its LAN and the mesh, not even those of an established test flow; the other gateways of this site are preferred",
				Fix:   "follow the other warnings; meshd doctor --to HOST shows where packets stop",
			})
		case s.lost:
			found = append(found, finding.Finding{Cause: fmt.Sprintf("this gateway forwards %s packets again, and takes its prefixes back after a hold-down of %v", name, s.hold)})
		}
	}
	if h.cfg.Report.Set(CheckTransit, found...); changed {
		h.cfg.Listener.AnnouncementChanged()
	}
}
