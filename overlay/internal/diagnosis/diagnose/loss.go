package diagnose

import (
	"context"
	"fmt"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

// The loss in the status is a moving average, which lags behind a path that has just become lossy or has just come
// back. So doctor sends lossProbes probes, lossGap apart, and warns if at least lossLimit probes are lost. With
// independent losses, that misses a loss of 30 % once in 1,700 runs, and reports a loss of 1 % once in 1,400 runs.
const (
	lossProbes, lossLimit = 40, 4
	lossGap               = 5 * time.Millisecond
)

// lostProbes returns how many of lossProbes probes to a peer are not answered.
func (s *Service) lostProbes(ctx context.Context, r *record.Record) (lost int) {
	ctx, cancel := context.WithTimeout(ctx, smallTimeout)
	defer cancel()
	delays := make([]time.Duration, lossProbes)
	for i := range delays {
		delays[i] = time.Duration(i) * lossGap
	}
	results := inParallel(delays, func(delay time.Duration) error {
		loop.Sleep(ctx, delay)
		return s.cfg.Probe(ctx, r.ID)
	})
	for _, err := range results {
		if err != nil {
			lost++
		}
	}
	return lost
}

// losses measures the packet loss on the paths to peers, and also returns the peers whose paths lose next to nothing.
// A path that loses every probe is left to the checks of reachability.
func (s *Service) losses(ctx context.Context, up []*record.Record) (out Diagnosis, reliable []*record.Record) {
	var lossy []string
	for i, lost := range inParallel(up, func(r *record.Record) int { return s.lostProbes(ctx, r) }) {
		switch {
		case lost < lossLimit:
			reliable = append(reliable, up[i])
		case lost < lossProbes:
			lossy = append(lossy, fmt.Sprintf("%d%% to %s", 100*lost/lossProbes, nameOf(up[i])))
		}
	}
	if len(lossy) > 0 {
		out.add(finding.Finding{
			Check: check.PacketLoss,
			Cause: fmt.Sprintf("the underlay loses packets: of %d probes from %s, the round-trip loss is %s",
				lossProbes, s.name(), list(lossy)),
			Fix: "meshd matrix shows whether all paths of one gateway lose packets; if so check its uplink, else the route between the two with mtr",
		})
	}
	return out, reliable
}
