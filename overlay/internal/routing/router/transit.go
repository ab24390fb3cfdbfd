package router

import (
	"context"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// transitSample is the time between two readings of the counters. transitIdle is that time at a gateway that has no standby
// and sees no failures.
const (
	transitSample = time.Second
	transitIdle   = 5 * time.Second
)

// samplePause returns the time until the next reading of a feature's counters: about interval while the feature is in use,
// and otherwise about transitIdle.
func samplePause(interval time.Duration, inUse bool) time.Duration {
	if inUse {
		return loop.Coarse(interval)
	}
	return loop.Aligned(transitIdle)
}

// watchTransit watches whether this gateway forwards its traffic, until ctx ends. The transit counters of the nftables table
// count the forwarded packets before and after the rules of the host. watchTransit feeds the counters of each address family
// to a transitState (yield.go). That state warns of a gateway that forwards nothing, and makes the gateway yield to a standby
// that does better. Without a standby, the counters exist only while a lossMonitor suspects a loss.
func (h *kernel) watchTransit(ctx context.Context) {
	var (
		states     [2]transitState // IPv4 and IPv6
		last       [2]fw.Transit   // the counters of the last sample
		generation uint64          // of the nftables table that last was read from
		monitor    lossMonitor
	)
	comparisons := [2]comparison{{host: h}, {host: h, ipv6: true}}
	for pause := transitSample; loop.Sleep(ctx, pause); {
		paired := h.paired.Load()
		failing := states[0].dropped+states[1].dropped > 0
		hasCounters := paired || h.countOnLoss(&monitor, failing)
		if !hasCounters { // forget everything but the flap damping
			states = [2]transitState{{damping: states[0].damping}, {damping: states[1].damping}}
			h.publishTransit(states)
			pause = loop.Aligned(transitIdle)
			continue
		}
		counters, current, err := h.fw.table.Transit()
		if err != nil {
			pause = transitSample
			continue
		}
		if current != generation { // a new table counts from zero
			last = [2]fw.Transit{}
			generation = current
		}
		now := time.Now()
		for family, c := range counters {
			states[family].step(now, transitSampled{
				Transit: c.Since(&last[family]), paired: paired,
				dropsAll: sync.OnceValue(func() bool { return h.dropsAll(family == 1) }),
				test:     func(inHost bool) transitFault { return comparisons[family].run(ctx, inHost) },
			})
		}
		h.publishTransit(states)
		pause = transitSample - time.Since(now) // a test takes a part of the pause
		if !paired && states[0].dropped+states[1].dropped == 0 {
			pause = loop.Aligned(transitIdle)
		}
	}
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
		yielded := h.cfg.LANs.blocked[family].Swap(s.yields())
		if yielded != s.yields() {
			changed = true
		}
		if cause := s.warning(name); cause != "" {
			found = append(found, finding.Finding{
				Cause: cause,
				Fix:   "follow the other warnings; meshd doctor --to HOST shows where packets stop",
			})
		}
	}
	h.forwarding.Store(&forwarding)
	h.cfg.Report.Set(check.NotForwarding, found...)
	if changed {
		h.cfg.Listener.AnnouncementChanged()
	}
}
