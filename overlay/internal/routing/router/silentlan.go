package router

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/flowtrace"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// The timers of docs/dev/forwarding-test.md.
const (
	lanSample    = 5 * time.Second  // the time between two readings of the neighbour cache
	lanDemand    = time.Minute      // how long after a packet for an unresolved host the LAN is tested
	lanQuiet     = 30 * time.Second // how long a host's answer spares the LAN another test
	lanSilences  = 2                // successive tests without an answer, before a finding
	lanOverheard = 5 * time.Minute  // how long a host of another subnet counts as evidence
)

// lanEvidence is what a gateway knows about one LAN interface. It detects a switch port in the wrong VLAN, which has a
// carrier and still reaches no host.
//
// If packets wait for an unresolved neighbour, the gateway tests the LAN with ARP or NDP. After lanSilences tests without an
// answer, it reports the LAN. Hosts that are switched off look the same as a port in an empty VLAN, so silence alone gives
// only a note. The note becomes a warning if the interface hears the ARP packets of another subnet.
type lanEvidence struct {
	answered  time.Time  // when a host of the interface's subnets was last heard
	silences  int        // tests without an answer since then
	foreign   netip.Addr // a host of another subnet that was heard during the silence
	overheard time.Time  // when a host of another subnet was last heard
}

// wantsTest updates the evidence from the neighbour cache, and reports whether the LAN needs a test. A test is needed if no
// neighbour has answered lately, and either packets wait for a neighbour or the interface seems to be in the wrong segment.
func (e *lanEvidence) wantsTest(link string, cache []hostnet.Neighbour, now time.Time) bool {
	packetsWait := false
	for _, n := range cache {
		switch {
		case n.Interface != link || n.Static: // the entry says nothing about this LAN
		case n.Failed:
			packetsWait = packetsWait || n.Used < lanDemand
		case n.Confirmed < lanSample: // the neighbour has answered since the last sample
			*e = lanEvidence{answered: now}
		}
	}
	if !packetsWait && !e.isWrongSegment(now) {
		*e = lanEvidence{answered: e.answered} // forget the silence
		return false
	}
	return now.Sub(e.answered) >= lanQuiet
}

// recordTest takes the result of soliciting the neighbours.
func (e *lanEvidence) recordTest(silent bool, now time.Time) {
	if silent {
		e.silences++
	} else {
		*e = lanEvidence{answered: now}
	}
}

// recordSenders takes the hosts whose ARP packets have arrived on the interface. A host of the interface's subnets ends the
// silence. Any other host is evidence of a wrong segment.
func (e *lanEvidence) recordSenders(i hostnet.Interface, senders []netip.Addr, now time.Time) {
	for _, sender := range senders {
		if slices.ContainsFunc(i.Addresses, func(a hostnet.Address) bool { return a.Prefix.Contains(sender) }) {
			*e = lanEvidence{answered: now}
			return
		}
	}
	if len(senders) > 0 && e.silences > 0 {
		e.foreign = cmp.Or(e.foreign, senders[0])
		e.overheard = now
	}
}

// isWrongSegment reports whether the silent interface has recently heard a host of another subnet.
func (e *lanEvidence) isWrongSegment(now time.Time) bool {
	return e.foreign.IsValid() && now.Sub(e.overheard) < lanOverheard
}

func (e *lanEvidence) findings(link string, now time.Time) []finding.Finding {
	switch {
	case e.silences < lanSilences:
		return nil
	case e.isWrongSegment(now):
		return []finding.Finding{{
			Cause: fmt.Sprintf("no host of the LAN answers on %s, and that interface hears hosts of another subnet, such as %v",
				link, e.foreign),
			Fix: "put the switch port of " + link + " into the VLAN of the LAN, or plug its cable into the right port",
		}}
	}
	return []finding.Finding{{
		Note:  true,
		Cause: fmt.Sprintf("no host of the LAN answers on %s: the hosts are switched off, or the switch port is in the wrong VLAN", link),
		Fix:   "if a host of that LAN is running, check the switch port of " + link,
	}}
}

// watchLANs reports the LANs in which no host answers although packets wait for hosts there, until ctx ends.
func (h *kernel) watchLANs(ctx context.Context) {
	lans := make(map[string]*lanEvidence)
	for h.listenToLANs(ctx, lans) {
		if want := h.applied.Load(); want != nil {
			h.testLANs(ctx, *want, lans)
		}
		var found []finding.Finding
		for _, link := range slices.Sorted(maps.Keys(lans)) {
			found = append(found, lans[link].findings(link, time.Now())...)
		}
		h.cfg.Report.Set(check.LANSilent, found...)
	}
}

// listenToLANs waits until the next sample is due, and returns false if ctx ends. While any LAN is silent, it listens for
// ARP packets during the wait.
func (h *kernel) listenToLANs(ctx context.Context, lans map[string]*lanEvidence) bool {
	anySilent := slices.ContainsFunc(slices.Collect(maps.Values(lans)), func(e *lanEvidence) bool { return e.silences > 0 })
	if !anySilent {
		return loop.Sleep(ctx, loop.Aligned(lanSample))
	}
	senders, err := flowtrace.Overhear(ctx, lanSample)
	if err != nil {
		return loop.Sleep(ctx, lanSample)
	}
	for link, e := range lans {
		i, _ := h.Facts().Interface(link) // testLANs drops an interface that is gone
		e.recordSenders(i, senders[link], time.Now())
	}
	return true
}

// testLANs solicits the cached neighbours on the LAN interfaces that need a test.
func (h *kernel) testLANs(ctx context.Context, want State, lans map[string]*lanEvidence) {
	facts := h.Facts()
	_, links := h.testedLANs(want)
	links = slices.DeleteFunc(links, func(link string) bool { // a link without a carrier has its own warning
		i, _ := facts.Interface(link)
		return !i.Running
	})
	maps.DeleteFunc(lans, func(link string, _ *lanEvidence) bool { return !slices.Contains(links, link) })
	if len(links) == 0 {
		return
	}
	cache, _ := facts.Neighbours() // without the cache, no LAN is tested
	var due []string
	for _, link := range links {
		if lans[link] == nil {
			lans[link] = new(lanEvidence)
		}
		if lans[link].wantsTest(link, cache, time.Now()) {
			due = append(due, link)
		}
	}
	if len(due) == 0 {
		return
	}
	candidates := slices.Concat(h.otherGateways(want), cachedNeighbours(facts))
	hosts4 := solicitedHosts(facts, due, false, candidates)
	hosts6 := solicitedHosts(facts, due, true, candidates)
	hosts := slices.Concat(hosts4, hosts6)
	answered, err := flowtrace.Solicit(ctx, hosts)
	if err != nil {
		h.cfg.Report.Log.Debug("cannot solicit neighbours", "err", err)
		return
	}
	for link, ok := range answered {
		lans[link].recordTest(!ok, time.Now())
	}
}
