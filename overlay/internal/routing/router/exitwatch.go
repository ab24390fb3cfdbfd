package router

import (
	"context"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/host/fw"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// exitFailures is how many samples in which no packet has passed cause the warning of watchExit.
	exitFailures = 3
	// exitMemory is how many samples without packets end that warning.
	exitMemory = 60
	// exitRecheck is how many samples lie between two readings of the firewall of an exit that has withdrawn its offer.
	exitRecheck = 5
)

// exitState judges the counters of one address family.
type exitState struct {
	last           fw.Direction
	failures, idle int
	withdrawn      bool
}

// step takes one sample. Drops alone only cause a warning, because a strict firewall may have denied the only flows. An
// exit withdraws its offer for as long as blocked confirms that the firewall admits no connection.
func (s *exitState) step(now fw.Direction, blocked func() bool) {
	last := s.last
	s.last = now
	s.idle++
	switch {
	case s.withdrawn:
		if s.idle%exitRecheck == 0 && !blocked() {
			*s = exitState{last: now}
		}
	case now.Passed > last.Passed || s.idle > exitMemory:
		*s = exitState{last: now}
	case now.Offered > last.Offered:
		s.failures++
		s.idle = 0
		s.withdrawn = s.failures%exitFailures == 0 && blocked()
	}
}

// watchExit warns while the host drops all packets of a family that an exit has accepted for the internet, or all
// replies that have come through an exit, and keeps the result of BlockedExit current, until ctx ends.
func (h *kernel) watchExit(ctx context.Context) {
	var states [2]exitState
	for loop.Sleep(ctx, samplePause(transitSample, h.offersOrUsesExit())) {
		want := h.applied.Load()
		if want == nil {
			continue
		}
		var now [2]fw.Direction
		if h.offersOrUsesExit() {
			now = h.fw.table.ExitTransit()
		}
		var found []finding.Finding
		var blocked site.Exit
		for i, family := range site.Families {
			states[i].step(now[i], func() bool {
				return want.Site.Self.Exit&family != 0 && h.fw.table.BlocksExit(uplinksOf(h.Facts(), family))
			})
			if states[i].withdrawn {
				blocked |= family
			}
			if states[i].failures >= exitFailures {
				found = append(found, exitDrops(want.Site, family, states[i].withdrawn))
			}
		}
		h.cfg.Report.Set("exit/forwarding", found...)
		if h.blockedExit.Swap(uint64(blocked)) != uint64(blocked) {
			h.cfg.Listener.HostChanged()
		}
	}
}

// offersOrUsesExit includes an exit that has withdrawn its offer.
func (h *kernel) offersOrUsesExit() bool {
	want := h.applied.Load()
	if h.BlockedExit() != 0 {
		return true
	}
	offers := want != nil && want.Site.Self.Exit != 0
	uses := want != nil && len(want.Site.ExitNodes) > 0
	return offers || uses
}

func (h *kernel) BlockedExit() site.Exit { return site.Exit(h.blockedExit.Load()) }

func exitDrops(m *site.Model, family site.Exit, withdrawn bool) finding.Finding {
	if withdrawn {
		return finding.Finding{
			Cause: fmt.Sprintf("this exit forwards no %v packets to the internet, and has withdrawn its offer: "+
				"a firewall of this host drops all new connections", family),
			Fix: "let the firewall forward from the tunnels to the uplink",
		}
	}
	if len(m.ExitNodes) > 0 {
		return finding.Finding{
			Cause: fmt.Sprintf("no %v reply from the exit node reaches the LAN: "+
				"a firewall or a reverse path filter of this host has dropped all recent replies", family),
			Fix: "meshd doctor --to ADDRESS, with an address of the internet, names the rule; " +
				"a reverse path filter must use the packet's mark",
		}
	}
	return finding.Finding{
		Cause: fmt.Sprintf("this exit forwards no %v packets to the internet: a firewall of this host has dropped all recent packets",
			family),
		Fix: "let the firewall forward from the tunnels to the uplink; until then, meshd drain moves the traffic to a standby",
	}
}
