package router

import (
	"context"
	"fmt"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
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

// exitState decides, for one address family, whether the host drops the traffic through an exit.
// A sample fails if packets have arrived and none has passed. After exitFailures such samples, the gateway warns.
// If the firewall of an exit also admits no connection at all, the exit withdraws its offer, so that its users choose another exit.
type exitState struct {
	last      fw.Direction // the counters of the last sample
	failures  int          // the samples that have failed since the traffic last worked
	idle      int          // the samples since the last failed sample
	withdrawn bool         // the exit has withdrawn its offer
}

// step takes one sample of the counters. Drops alone only cause a warning, because a strict firewall may have denied the only
// flows. An exit withdraws its offer for as long as blocked confirms that the firewall admits no connection.
func (s *exitState) step(now fw.Direction, blocked func() bool) {
	last := s.last
	s.last = now
	s.idle++
	switch {
	case s.withdrawn: // no user sends to this exit, so only the firewall's rules can show a repair
		if s.idle%exitRecheck == 0 && !blocked() {
			*s = exitState{last: now}
		}
	case now.Passed > last.Passed || s.idle > exitMemory: // the traffic works, or has not failed for a long time
		*s = exitState{last: now}
	case now.Offered > last.Offered: // packets have arrived, and none has passed
		s.failures++
		s.idle = 0
		s.withdrawn = s.failures%exitFailures == 0 && blocked()
	}
}

// watchExit warns while the host drops all exit traffic of an address family, and keeps the result of BlockedExit current,
// until ctx ends. At an exit, it watches the packets for the internet. At a user of an exit node, it watches the replies.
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
		h.cfg.Report.Scope("forwarding").Set(check.Exit, found...)
		if h.blockedExit.Swap(uint64(blocked)) != uint64(blocked) {
			h.cfg.Listener.HostChanged()
		}
	}
}

// offersOrUsesExit reports whether this gateway is an exit or has an exit node. An exit that has withdrawn its offer counts too.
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

// exitDrops returns the warning of watchExit for an address family.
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
