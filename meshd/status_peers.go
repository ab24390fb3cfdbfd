package main

import (
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// Bounds of what the status says about missing gateways.
const (
	maxReasons = 8                // --json has the rest
	settling   = 10 * time.Second // after a start, peers that have not answered yet are not reported
)

// peerProblems says why gateways are missing, and what to check next.
func peerProblems(s ctl.Status) (lines []string, next string) {
	if s.Self.Excluded != "" {
		return nil, s.Decommission()
	}
	up := 0
	var missing []overlay.PeerStatus
	for _, p := range s.Peers {
		switch p.State {
		case overlay.PeerUp:
			up++
		case overlay.PeerKnown, overlay.PeerUnreachable, overlay.PeerExpired:
			if !p.Ephemeral { // it may stop at any time
				missing = append(missing, p)
			}
		}
	}
	if len(missing) == 0 || s.Time.Sub(s.Self.Started) < settling {
		return nil, ""
	}
	for _, p := range missing[:min(len(missing), maxReasons)] {
		line := fmt.Sprintf("gateway %s of site %s: %s", p.Gateway, p.Site, p.Trouble(s.Time))
		if p.State == overlay.PeerExpired {
			line += "; if it does not renew when it runs again, it needs a new ticket: meshd replace " + p.Gateway
		}
		lines = append(lines, line)
	}
	if more := len(missing) - maxReasons; more > 0 {
		lines = append(lines, fmt.Sprintf("%d more gateways are missing: meshd status --json has them", more))
	}
	if up > 0 {
		return lines, "meshd matrix shows whether other gateways reach the missing one. If they do, UDP is blocked between it and this gateway; if none does, check that meshd runs at that site"
	}
	return lines, fmt.Sprintf("check that no firewall here blocks UDP port %d, then that meshd runs at the other sites", s.Self.Port)
}
