package results

import (
	"fmt"
	"slices"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/rtt"
)

// Warning is a reason to doubt a run. Warnings follow from the rest of the record, and from the run's files.
type Warning struct {
	Run     string `json:"run"` // Record.Name
	Reason  Reason `json:"reason"`
	Message string `json:"message"`
}

// Reason is the class of a Warning.
type Reason string

// The reasons.
const (
	ReasonNetwork  Reason = "network"  // the pods did not have the Planet's network
	ReasonWorkload Reason = "workload" // a container did not run as planned
	ReasonData     Reason = "data"     // results are missing or were skipped
)

func (r *Record) warn(reason Reason, format string, args ...any) {
	if w := (Warning{r.Name(), reason, cli.Plain(fmt.Sprintf(format, args...))}); !slices.Contains(r.Warnings, w) {
		r.Warnings = append(r.Warnings, w)
	}
}

// warnOfCluster adds the warnings about what the runner has observed.
func (r *Record) warnOfCluster() {
	if status := r.Planet; status != nil {
		if r.Degraded() {
			r.warn(ReasonNetwork, "the Planet was not in effect for the whole run: %s %s", r.PlanetState(), status.Message)
		}
		if len(status.SlowPairs) > 0 {
			p := status.SlowPairs[0]
			r.warn(ReasonNetwork, "the real path of %d pairs is slower than the target, such as %s to %s: %.1f ms, not %.1f ms", status.SlowPairCount, p.From, p.To, p.MeasuredMs, p.TargetMs)
		}
	}
	if within, total := rtt.Count(r.Network); within < total {
		r.warn(ReasonNetwork, "the RTT of %d of %d pairs of pods is outside the tolerance; see network.csv", total-within, total)
	}
	for _, p := range r.Pods {
		for _, c := range p.Containers {
			if c.LastExit != "" {
				c.LastExit = ", last after " + c.LastExit
			}
			if c.Restarts > 0 {
				r.warn(ReasonWorkload, "pod %s: container %s restarted %d times%s; only its last log is kept", p.Name, c.Name, c.Restarts, c.LastExit)
			}
		}
		for _, message := range p.Skipped {
			r.warn(ReasonData, "pod %s: %s", p.Name, message)
		}
	}
}

// warnOfMissingMetrics names the metrics that some runs of a combination have and others lack.
func warnOfMissingMetrics(runs []Record) {
	for _, name := range metricNames(runs) {
		for i := range runs {
			if _, ok := runs[i].Metrics[name]; !ok {
				runs[i].warn(ReasonData, "the run has no sample of %s, unlike other runs with these parameters", name)
			}
		}
	}
}
