package diagnose

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

const (
	// settling is how long after its start a gateway may lack paths to peers that are up.
	settling = 10 * time.Second
	// maxRows bounds the number of peers that are asked for their paths. Each peer may have thousands of paths.
	maxRows = 4
)

// reachability asks peers whether they reach the gateways that do not answer this gateway. A gateway that a peer reaches
// is running, so UDP is blocked between that gateway and this gateway.
func (s *Service) reachability(ctx context.Context, up []*record.Record) (out Diagnosis) {
	// Members such as laptops may be down without a fault, and a member that connects on demand needs no path.
	silent := slices.DeleteFunc(s.cfg.Registry.Members(), func(r *record.Record) bool {
		return r.ID == s.cfg.Self.ID || s.alive(r) || s.cfg.Registry.Intermittent(r) || s.cfg.Registry.OnDemand(r.ID)
	})
	if len(silent) == 0 || s.cfg.Clock().Sub(s.cfg.Started) < settling {
		return out
	}
	up = up[:min(len(up), maxRows)]
	reachedBy := make(map[string][]string) // for each gateway ID, the names of the peers that reach that gateway
	for i, result := range s.cfg.API.AskAll(ctx, peerapi.Timeout, up, peerapi.Same(peerapi.Request{Op: peerapi.OpRow})) {
		if result.Err != nil {
			out.skip("which gateways %s reaches: %s", nameOf(up[i]), peerapi.Explain(result.Err))
		}
		for _, c := range result.Response.Cells {
			if c.State == cellUp && !slices.Contains(reachedBy[c.Gateway], nameOf(up[i])) {
				reachedBy[c.Gateway] = append(reachedBy[c.Gateway], nameOf(up[i]))
			}
		}
	}
	for _, r := range silent {
		if names := reachedBy[r.ID.String()]; len(names) > 0 && len(out.Findings) < maxNamed {
			out.add(finding.Finding{
				Check: check.UDPBlocked,
				Cause: fmt.Sprintf("%s answers %s, but not this gateway: a firewall or NAT between the two drops UDP, unless one of them "+
					"forbids the path under \"paths:\"", nameOf(r), list(names)),
				Fix: "open or forward the UDP port at one of the two sites, or let a gateway that both reach relay (docs/nat.md)",
			})
		}
	}
	return out
}

// These are the values of peerapi.Cell.State for a path whose state is known.
const (
	cellUp   = "up"
	cellDown = "down"
)
