package main

import (
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/meshd/internal/ctl"
	"github.com/planetmesh/planetmesh/overlay"
)

// Bounds of what the status says about missing gateways.
const (
	maxReasons = 8                // more are for programs
	settling   = 10 * time.Second // after a start, who has not answered yet is no news
)

// peerProblems says why gateways are missing, and whom to ask next.
func peerProblems(s ctl.Status) (lines []string, next string) {
	up := 0
	var missing []overlay.PeerStatus
	for _, p := range s.Peers {
		switch p.State {
		case overlay.PeerUp:
			up++
		case overlay.PeerKnown, overlay.PeerUnreachable, overlay.PeerExpired:
			missing = append(missing, p)
		}
	}
	if len(missing) == 0 || s.Time.Sub(s.Self.Started) < settling {
		return nil, ""
	}
	for _, p := range missing[:min(len(missing), maxReasons)] {
		line := fmt.Sprintf("gateway %s of site %s: %s", p.Gateway, p.Site, p.Trouble(s.Time))
		if p.State == overlay.PeerExpired {
			line += fmt.Sprintf("; it needs a new ticket: meshd ticket --site %s --gateway %s", p.Site, p.Gateway)
		}
		lines = append(lines, line)
	}
	if more := len(missing) - maxReasons; more > 0 {
		lines = append(lines, fmt.Sprintf("%d more gateways are missing: meshd status --json has them", more))
	}
	if up > 0 {
		return lines, "meshd matrix shows whether others reach who is missing here. If they do, UDP is lost between the two; if nobody does, ask at that site whether meshd runs"
	}
	return lines, fmt.Sprintf("see whether UDP from and to port %d gets through here, then ask at the other sites whether meshd runs", s.Self.Port)
}
