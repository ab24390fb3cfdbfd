package router

import (
	"context"
	"fmt"
	"net/netip"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// leakMonitor decides from the drop counters of fw.Egress whether the site is cut off from the mesh, wholly or in part.
// fw.Egress drops the packets of the mesh that would leave through an uplink unencrypted, so each drop shows a wrong route.
//
//   - Forwarded packets are dropped, and none enters the overlay: the site is cut off (check.LeakBlocked).
//   - Forwarded packets are dropped in successive samples, while others pass: a part is cut off (check.LeakDropped).
//   - Decrypted packets are dropped: their destination has no route into the site (check.LANUnrouted).
//     If no announced network has such a route, the site is unreachable (check.LeakDropped).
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
	case entered > m.entered: // some packets reach the overlay
		m.cutOffSamples = 0
	case leaks.Forwarded > m.leaks.Forwarded: // all packets of this sample were dropped
		m.cutOffSamples++
	case !diverted: // there was no traffic, and no routing rule would divert it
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
				Note: m.dropSamples == 0, // the drops have ended
				Cause: "this host routes some packets for other sites to an uplink, and meshd drops them there, " +
					"because they are not encrypted",
				Fix: "remove the route or the routing rule that diverts these packets; " +
					"if they belong on a private line, list their destination under unencrypted in meshd.yaml",
			})
		}
		var stranded []netip.Prefix
		dropsDecrypted := time.Since(m.lastUnrouted) < transitMemory
		if want := h.applied.Load(); want != nil && dropsDecrypted {
			stranded = strandedNetworks(h.Facts(), h.mapped(*want).Behind(want.Announced), h.grantedOnHost(*want))
		}
		if len(stranded) > 0 {
			partly = append(partly, finding.Finding{
				Cause: "this host routes all announced networks to an uplink whose router has no granted address, " +
					"so meshd drops the packets from other sites",
				Fix: fmt.Sprintf("if these networks are behind that router, add them to meshd.yaml, and restart meshd: unencrypted: [%s]",
					cidr.Join(stranded)),
			})
		} else if dropsDecrypted {
			unrouted = append(unrouted, finding.Finding{
				Note: true,
				Cause: "other sites send to announced addresses, or through DNAT to private addresses, " +
					"that this host routes to an uplink, and meshd drops these packets",
				Fix: "none is needed if those addresses are unused or down; " +
					"if they are behind the uplink's router, list their prefix under unencrypted in meshd.yaml",
			})
		}
		h.cfg.Report.Set(check.LeakBlocked, cutOff...)
		h.cfg.Report.Set(check.LeakDropped, partly...)
		h.cfg.Report.Set(check.LANUnrouted, unrouted...)
	}
}
