//go:build linux

package main

import (
	"context"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/lab/robustness/scenario"
)

// silentPeriod exceeds the time for which a gateway remembers traffic that works, plus the time that it needs to yield.
const silentPeriod = 10 * time.Second

// checkSilentHosts sends only the TCP flows to the silent hosts behind pairs, and reports a gateway that yields meanwhile.
func (r *run) checkSilentHosts(ctx context.Context) []finding {
	probes := slices.DeleteFunc(r.traffic.active(), func(p *probe) bool {
		return !p.To.Is(scenario.Silent) || !p.To.Site.Has(scenario.Pair) || p.From.Site.N != scenario.Hub.N || p.Protocol != scenario.TCP || !r.model.Connected(p.To.Site.LastGateway())
	})
	for began := time.Now(); len(probes) > 0 && time.Since(began) < silentPeriod && sleep.For(ctx, resend) == nil; {
		r.round(ctx, probes, resend, false)
		for _, p := range probes {
			gateway := r.model.Active(p.To.Site)
			var routes json.RawMessage
			if err := r.query(ctx, r.daemon(gateway), "routes", "", &routes); err != nil {
				return []finding{{invariant: "operation", subject: gateway + "$ meshd routes", text: err.Error()}}
			}
			if strings.Contains(string(routes), "last resort") {
				return []finding{p.finding("failover", "makes "+gateway+" yield")}
			}
		}
	}
	return nil
}
