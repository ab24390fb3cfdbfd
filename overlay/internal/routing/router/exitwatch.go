package router

import (
	"context"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// exitFailures is how many samples in which no packet has passed cause the warning of watchExit.
	exitFailures = 3
	// exitMemory is how many samples without packets end that warning.
	exitMemory = 60
)

// watchExit warns while the host drops all packets of a family that an exit has accepted for the internet, or all
// replies that have come through an exit, until ctx ends. The gateway does not yield, because a strict firewall may have
// denied the only flows.
func (h *kernel) watchExit(ctx context.Context) {
	var last [2]fw.Direction
	var failures, idle [2]int
	for loop.Sleep(ctx, transitSample) {
		want := h.applied.Load()
		if want == nil {
			continue
		}
		var now [2]fw.Direction
		if want.Site.Self.Exit != 0 || len(want.Site.ExitNodes) > 0 {
			now = h.fw.table.ExitTransit()
		}
		var found []finding.Finding
		for i, family := range site.Families {
			idle[i]++
			switch {
			case now[i].Passed > last[i].Passed || idle[i] > exitMemory:
				failures[i] = 0
				idle[i] = 0
			case now[i].Offered > last[i].Offered:
				failures[i]++
				idle[i] = 0
			}
			if failures[i] >= exitFailures {
				found = append(found, exitDrops(want.Site, family))
			}
		}
		last = now
		h.cfg.Report.Set("exit/forwarding", found...)
	}
}

func exitDrops(m *site.Model, family site.Exit) finding.Finding {
	if len(m.ExitNodes) > 0 {
		return finding.Finding{
			Cause: fmt.Sprintf("no %v reply from the exit node reaches the LAN: a firewall or a reverse path filter of this host has dropped all recent replies", family),
			Fix:   "meshd doctor --to ADDRESS, with an address of the internet, names the rule; a reverse path filter must use the packet's mark",
		}
	}
	return finding.Finding{
		Cause: fmt.Sprintf("this exit forwards no %v packets to the internet: a firewall of this host has dropped all recent packets", family),
		Fix:   "let the firewall forward from the tunnels to the uplink; until then, meshd drain moves the traffic to a standby",
	}
}
