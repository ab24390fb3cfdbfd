package diagnose

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
)

const (
	// filterTimeout bounds the test of a path for filters. A path that drops all of WireGuard fails after about 2 s.
	filterTimeout = 5 * time.Second
	filterPoll    = 20 * time.Millisecond
)

// underlay measures the loss on the paths to peers, and then tests them for filters that drop WireGuard or only AES-256-GCM.
// By itself, a gateway starts that test only after it has lost traffic. An unanswered ping is no evidence, because the
// ACL may deny it. A lossy path is not tested, since lost probes would look like a filter.
func (s *Service) underlay(ctx context.Context, up []*record.Record) Diagnosis {
	out, reliable := s.losses(ctx, up)
	var undecided []string
	for i, decided := range inParallel(reliable, func(r *record.Record) bool { return s.testForFilter(ctx, r) }) {
		if !decided {
			undecided = append(undecided, nameOf(reliable[i]))
		}
	}
	if len(undecided) > 0 {
		out.skip("filters on the path to %s: the test has not ended within %v", list(undecided), filterTimeout)
	}
	return out
}

// filtersTo tests the path to a peer, and returns the findings about filters on it, also the note about a filter of AES.
func (s *Service) filtersTo(ctx context.Context, r *record.Record) []finding.Finding {
	s.testForFilter(ctx, r)
	return slices.DeleteFunc(s.cfg.Report.Findings(), func(f finding.Finding) bool {
		namesPeer := slices.Contains(strings.Fields(strings.ReplaceAll(f.Cause, ",", " ")), nameOf(r))
		return f.Check != check.BlockedPath || !namesPeer
	})
}

// testForFilter waits until the prober has tested the path to a peer. A filter then has a finding in the status.
func (s *Service) testForFilter(ctx context.Context, r *record.Record) (decided bool) {
	if r.Capabilities&record.CarriesData == 0 {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, filterTimeout)
	defer cancel()
	s.cfg.Prober.Suspect(r.ID)
	for !decided {
		decided = !s.cfg.Prober.Testing(r.ID)
		if !loop.Sleep(ctx, filterPoll) { // The prober reports its result from another goroutine, so the last pause is needed too.
			break
		}
	}
	return decided
}
