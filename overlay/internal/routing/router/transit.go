package router

import (
	"context"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// CheckTransit names the warning of a gateway that was seen to forward nothing. It is stable.
const CheckTransit = "not-forwarding"

// transitSample is the time between two readings of the counters; transitIdle is that of a single gateway without failures.
const (
	transitSample = time.Second
	transitIdle   = 5 * time.Second
)

// samplePause returns the time until the next reading of the counters of a feature.
func samplePause(interval time.Duration, inUse bool) time.Duration {
	if inUse {
		return loop.Coarse(interval)
	}
	return loop.Aligned(transitIdle)
}

// watchTransit reports a gateway that is seen to forward nothing, and makes it yield to a standby that does, until ctx ends.
func (h *kernel) watchTransit(ctx context.Context) {
	var (
		states     [2]transitState // IPv4 and IPv6
		last       [2]fw.Transit
		generation uint64
		monitor    lossMonitor
	)
	comparisons := [2]comparison{{host: h}, {host: h, ipv6: true}}
	for pause := transitSample; loop.Sleep(ctx, pause); {
		paired := h.paired.Load()
		failing := states[0].dropped+states[1].dropped > 0
		if !paired && !h.countOnLoss(&monitor, failing) {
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
		changed = h.cfg.LANs.blocked[family].Swap(s.yields()) != s.yields() || changed
		if cause := s.warning(name); cause != "" {
			found = append(found, finding.Finding{
				Cause: cause,
				Fix:   "follow the other warnings; meshd doctor --to HOST shows where packets stop",
			})
		}
	}
	h.forwarding.Store(&forwarding)
	h.cfg.Report.Set(CheckTransit, found...)
	if changed {
		h.cfg.Listener.AnnouncementChanged()
	}
}
