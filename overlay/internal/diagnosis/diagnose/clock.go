package diagnose

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/internal/diagnostics/finding"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
)

// maxSkew is the largest difference between two clocks that is not reported. It is more than the error of any clock with
// NTP, and well below trust.EphemeralTolerance.
const maxSkew = time.Minute

// HandleTime answers peerapi.OpTime.
func (s *Service) HandleTime(_ context.Context, _ trust.GatewayID, _ peerapi.Request, resp *peerapi.Response) error {
	resp.Time = s.cfg.Clock().UTC()
	return nil
}

// clocks compares the clock of this host with its certificate and with the clocks of peers. If most peers differ from
// this host, it reports this host's clock. Otherwise it reports the clocks of the peers that differ.
func (s *Service) clocks(ctx context.Context, up []*record.Record) (out Diagnosis) {
	wrong := func(host, cause string) finding.Finding {
		return finding.Finding{
			Check: check.Clock, Cause: cause, Host: host, Command: "timedatectl set-ntp true",
			Fix: "synchronise that clock; certificates and tickets tolerate two hours of skew, ephemeral members five minutes",
		}
	}
	// Self.Now is ahead of the host's clock if that clock is set to a time before the certificate was issued.
	if now := s.cfg.Clock(); s.cfg.Self.Now().Sub(now) > maxSkew {
		out.add(wrong("", "the clock of this host says "+now.UTC().Format(time.DateTime)+" UTC, which is before its certificate was issued"))
		return out
	}
	type answer struct {
		skew time.Duration // how far the peer's clock is ahead of this host's
		err  error
	}
	var skewed []finding.Finding
	var ownSkew time.Duration // how far this host's clock is ahead of that of the last peer in skewed
	answers := 0
	failed := make(map[string][]string) // the names of peers, by the text of their error
	results := inParallel(up, func(r *record.Record) answer {
		resp, err := s.ask(ctx, r, peerapi.Request{Op: peerapi.OpTime})
		return answer{resp.Time.Sub(s.cfg.Clock()), err} // off by at most peerapi.Timeout
	})
	for i, a := range results {
		if a.err != nil {
			failed[peerapi.Explain(a.err)] = append(failed[peerapi.Explain(a.err)], nameOf(up[i]))
			continue
		}
		answers++
		if a.skew.Abs() > maxSkew {
			ownSkew = -max(a.skew, -maxDuration)
			name := nameOf(up[i])
			skewed = append(skewed, wrong(name, fmt.Sprintf("the clock of %s is %s that of this host", name, skewText(a.skew))))
		}
	}
	isSlow := func(r *record.Record) bool {
		p, _ := s.cfg.Prober.Path(r.ID)
		return p.Slow
	}
	switch silent := failed[errNoAnswer.Error()]; {
	case len(up) > 0 && len(silent) == len(up) && !slices.ContainsFunc(up, isSlow): // the prober needs some seconds to declare a path down
		out.add(finding.Finding{
			Check: check.PeerDown, Cause: "no peer answers requests, although these count as up: " + list(silent),
			Fix: "check the uplink, and that UDP passes in both directions; in a few seconds meshd doctor may know more",
		})
	case answers == 1 && len(skewed) == 1: // with two clocks there is no majority
		skewed[0].Cause += "; either may be the wrong one"
		out.add(skewed...)
	case 2*len(skewed) > answers: // most peers differ from this host
		out.add(wrong("", fmt.Sprintf("the clock of this host is %s those of %d of %d peers", skewText(ownSkew), len(skewed), answers)))
	default:
		out.add(skewed[:min(len(skewed), maxNamed)]...)
	}
	for _, why := range slices.Sorted(maps.Keys(failed)) {
		out.skip("the clock of %s: %s", list(failed[why]), why)
	}
	return out
}

// maxDuration is the largest Duration. A skew is limited to -maxDuration, because negating the smallest Duration overflows.
const maxDuration = time.Duration(1<<63 - 1)

func skewText(d time.Duration) string {
	if d < 0 {
		return d.Abs().Round(time.Second).String() + " behind"
	}
	return d.Round(time.Second).String() + " ahead of"
}
