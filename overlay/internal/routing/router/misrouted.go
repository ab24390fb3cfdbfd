package router

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	misroutedSample = 2 * time.Second  // the time between two readings of the counters
	misroutedGrace  = 10 * time.Second // how long VRRP or a routing protocol may take to follow a failover
	misroutedMemory = time.Minute      // how long the warning stays after the last packet
	misroutedReport = 10 * time.Second // how long the report of a standby is valid
)

// misroutedLANs knows the prefixes whose hosts send to a standby, as when VRRP has not followed a failover. Other sites accept
// a source address only from the active gateway of its prefix, so they drop those packets.
//
// The standby counts the packets that each prefix sends into the mesh. If packets keep coming for misroutedGrace, the standby
// reports the prefix to the active gateway, and both gateways warn. The zero value is ready.
type misroutedLANs struct {
	// At a standby. Only sample uses these fields.
	packets map[netip.Prefix]uint64 // the counters of the last sample
	periods map[netip.Prefix]period // the time during which this gateway has forwarded each prefix as its standby

	// At an active gateway.
	mu         sync.Mutex     // guards all below
	reported   []netip.Prefix // the prefixes in the last report of a standby
	reportedAt time.Time
}

// period has the first and the last sample in which a prefix has sent packets.
type period struct{ first, last time.Time }

// sample takes the packets that each announced prefix has sent, and returns the prefixes that keep sending to this standby.
func (m *misroutedLANs) sample(now time.Time, packets map[netip.Prefix]uint64, isStandby func(netip.Prefix) bool) (found []netip.Prefix) {
	periods := make(map[netip.Prefix]period)
	for _, p := range slices.SortedFunc(maps.Keys(packets), netip.Prefix.Compare) {
		seen, ongoing := m.periods[p]
		if !ongoing {
			seen.first = now
		}
		if last, known := m.packets[p]; known && hasCounted(last, packets[p]) {
			seen.last = now
		}
		if now.Sub(seen.last) > misroutedMemory || !isStandby(p) {
			continue
		}
		periods[p] = seen
		if seen.last.Sub(seen.first) >= misroutedGrace {
			found = append(found, p)
		}
	}
	m.packets = packets
	m.periods = periods
	return found
}

// hasCounted reports whether a counter has seen packets since its last reading. The counters of a new table begin at zero,
// so any other value than zero or last means new packets.
func hasCounted(last, current uint64) bool { return current != last && current != 0 }

// reportedByStandby keeps the prefixes of a standby's report that this gateway announces.
func (m *misroutedLANs) reportedByStandby(reported, announced []netip.Prefix) {
	if len(reported) == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.reported = slices.DeleteFunc(slices.Clone(announced), func(p netip.Prefix) bool { return !slices.Contains(reported, p) })
	m.reportedAt = time.Now()
}

// atStandby returns the prefixes that a standby has just reported.
func (m *misroutedLANs) atStandby() []netip.Prefix {
	m.mu.Lock()
	defer m.mu.Unlock()
	if time.Since(m.reportedAt) > misroutedReport {
		return nil
	}
	return m.reported
}

func (h *kernel) RoutedToStandby() []netip.Prefix { return h.misrouted.atStandby() }

// watchMisrouted sets the warning check.StandbyForwarding, and reports to the site's other gateways, until ctx ends.
func (h *kernel) watchMisrouted(ctx context.Context) {
	for loop.Sleep(ctx, samplePause(misroutedSample, h.paired.Load())) {
		want := h.applied.Load()
		onHost, err := h.fw.table.Sources()
		if want == nil || err != nil {
			continue
		}
		// The table counts by the real source prefixes. Add up the counters by announced prefix.
		packets := make(map[netip.Prefix]uint64)
		for p, n := range onHost {
			inMesh := netip.PrefixFrom(h.cfg.Map.ToMesh(p.Addr()), p.Bits())
			packets[longestCovering(want.Announced, inMesh)] += n
		}
		here := h.misrouted.sample(time.Now(), packets, h.cfg.Listener.IsStandby)
		h.cfg.Report.Set(check.StandbyForwarding, slices.Concat(
			misroutedWarnings(here, "this gateway, which is the standby"),
			misroutedWarnings(h.misrouted.atStandby(), "the standby gateway of this site"))...)
		if len(here) > 0 {
			h.cfg.Listener.OthersForwarding(ctx, peerapi.ForwardingQuery{Misrouted: here})
		}
	}
}

func misroutedWarnings(prefixes []netip.Prefix, gateway string) (found []finding.Finding) {
	for _, p := range prefixes {
		found = append(found, finding.Finding{
			Cause: fmt.Sprintf("hosts of %v send their packets for other sites to %s; the other sites drop those packets", p, gateway),
			Fix:   check.StandbyForwarding.Hint(),
		})
	}
	return found
}
