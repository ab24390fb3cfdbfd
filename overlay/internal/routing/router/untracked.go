package router

import (
	"context"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// watchUntracked warns while untracked packets arrive from the mesh and a feature needs conntrack, until ctx ends.
func (h *kernel) watchUntracked(ctx context.Context) {
	var last uint64
	var seen time.Time
	for loop.Sleep(ctx, loop.Aligned(transitIdle)) {
		packets, needed, err := h.fw.table.Untracked()
		if err != nil {
			continue
		}
		if hasCounted(last, packets) {
			seen = time.Now()
		}
		last = packets
		if !needed || time.Since(seen) > transitMemory {
			h.cfg.Report.Set(check.Untracked)
			continue
		}
		h.cfg.Report.Set(check.Untracked, finding.Finding{
			Cause: "a notrack rule of this host exempts packets from " + h.cfg.Interface + " from connection tracking; " +
				"the ACL takes untracked replies for new connections, and map, snat and offerExit do not translate untracked packets",
			Fix: "remove the notrack rule, or exclude both directions of the mesh's traffic from that rule; " +
				"on VyOS, add a firewall rule with a state for each address family",
		})
	}
}
