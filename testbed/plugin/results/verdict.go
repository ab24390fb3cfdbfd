package results

import (
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
)

// Verdict says whether the result of a run can be trusted.
//
// A run that reaches its end is valid unless it misses a criterion that the experiment does not waive.
// The runner stores what it observes as Findings. Record.judge turns the findings and the measurements into Warnings,
// and a single Warning with Invalid makes the run invalid.
type Verdict string

// The verdicts.
const (
	Valid   Verdict = "valid"
	Invalid Verdict = "invalid" // a warning says why
	Failed  Verdict = "failed"  // the run did not reach its end
)

// Warning is a reason to doubt a run.
type Warning struct {
	Run       string             `json:"run"` // Record.Name
	Reason    Reason             `json:"reason"`
	Message   string             `json:"message"`
	Criterion manifest.Criterion `json:"criterion,omitempty"` // the criterion that the run does not meet, if any
	Invalid   bool               `json:"invalid,omitempty"`   // there is a Criterion, and the experiment does not accept it
}

// Text returns the message for a terminal, with the name of the criterion.
func (w Warning) Text() string {
	if w.Criterion == "" {
		return w.Message
	}
	return fmt.Sprintf("%s (criterion: %s)", w.Message, w.Criterion)
}

// Reason is the class of a Warning.
type Reason string

// The reasons.
const (
	ReasonNetwork     Reason = "network"     // the pods did not have the Planet's network
	ReasonWorkload    Reason = "workload"    // a container did not run as planned
	ReasonTimeline    Reason = "timeline"    // an event did not take place as planned
	ReasonData        Reason = "data"        // results are missing or were skipped
	ReasonDisturbance Reason = "disturbance" // the machines delayed programs or packets
)

var reasons = map[manifest.Criterion]Reason{
	manifest.Planet: ReasonNetwork, manifest.Delay: ReasonNetwork, manifest.Loss: ReasonNetwork,
	manifest.Throttling: ReasonWorkload, manifest.Exit: ReasonWorkload, manifest.Image: ReasonWorkload,
	manifest.Event: ReasonTimeline, manifest.Data: ReasonData, "": ReasonData,
	manifest.Disturbance: ReasonDisturbance,
}

// Finding is something that the runner has observed during a run, and that the rest of the record does not show.
// Findings stay in the record. Each analysis of the run derives the Warnings again, from the findings and the other fields.
type Finding struct {
	Criterion manifest.Criterion `json:"criterion,omitempty"`
	Message   string             `json:"message"`
}

// AddFinding notes that the run does not meet a criterion.
func (r *Record) AddFinding(c manifest.Criterion, format string, args ...any) {
	if f := (Finding{c, fmt.Sprintf(format, args...)}); !slices.Contains(r.Findings, f) {
		r.Findings = append(r.Findings, f)
	}
}

// Note notes something that is unknown or missing, and does not make the run invalid.
func (r *Record) Note(format string, args ...any) { r.AddFinding("", format, args...) }

// warn adds a warning, unless the record has that warning already. c is the criterion that the run misses, or "" for a
// mere note. A criterion that the experiment does not accept makes a valid run invalid.
func (r *Record) warn(c manifest.Criterion, format string, args ...any) {
	w := Warning{
		Run: r.Name(), Reason: reasons[c], Message: cli.Plain(fmt.Sprintf(format, args...)),
		Criterion: c, Invalid: c != "" && !slices.Contains(r.Accepted, c),
	}
	if !slices.Contains(r.Warnings, w) {
		r.Warnings = append(r.Warnings, w)
	}
	if w.Invalid && r.Verdict == Valid {
		r.Verdict = Invalid
	}
}

// Degraded reports whether the run had a Planet that was not in effect all the time, so that pods lacked their emulated network.
func (r Record) Degraded() bool {
	state := planetapi.State(r.PlanetState())
	return r.Planet != nil && state != planetapi.Active && state != planetapi.Ended
}

// PlanetState is "Interrupted" if an agent restarted during the run, "Degraded" if the Planet was not in effect at some
// time, and otherwise the state of the Planet at the end of the run.
func (r Record) PlanetState() string {
	switch {
	case r.Planet == nil:
		return ""
	case r.Planet.Interruptions > 0:
		return "Interrupted"
	case r.Agents.Dropped > 0 || r.hasFinding(manifest.Planet):
		return string(planetapi.Degraded)
	}
	return string(r.Planet.State)
}

// hasFinding reports whether the runner has found that the run misses a criterion.
func (r Record) hasFinding(c manifest.Criterion) bool {
	return slices.ContainsFunc(r.Findings, func(f Finding) bool { return f.Criterion == c })
}

// judge sets the verdict and the warnings from the record alone. analyse adds the warnings about samples afterwards.
func (r *Record) judge() {
	r.Verdict = Valid
	r.Warnings = nil
	if r.Failure != "" {
		r.Verdict = Failed
		r.Warnings = []Warning{{Run: r.Name(), Reason: ReasonWorkload, Message: cli.Plain(r.Failure), Invalid: true}}
	}
	for _, f := range r.Findings {
		r.warn(f.Criterion, "%s", f.Message)
	}
	if status := r.Planet; status != nil {
		// A degraded Planet gets a warning here only if no finding explains it. The runner has a finding for dropped packets.
		onlyDroppedPackets := r.Agents.Dropped != 0 && status.Interruptions <= 0
		if r.Degraded() && !r.hasFinding(manifest.Planet) && !onlyDroppedPackets {
			r.warn(manifest.Planet, "the Planet was not in effect for the whole run: %s %s", r.PlanetState(), status.Message)
		}
		if len(status.SlowPairs) > 0 {
			p := status.SlowPairs[0]
			r.warn(manifest.Delay, "the real path of %d pairs is slower than the target, such as %s to %s: %.1f ms, not %.1f ms", status.SlowPairCount, p.From, p.To, p.MeasuredMs, p.TargetMs)
		}
	}
	_, total := rtt.Count(r.Network)
	for _, c := range []manifest.Criterion{manifest.Delay, manifest.Loss} {
		outside := slices.DeleteFunc(slices.Clone(r.Network), func(p rtt.Pair) bool { return !pairMisses(p, c) })
		if len(outside) > 0 {
			r.warn(c, "the %s of %d of %d pairs of pods is outside the tolerance; %s; see network.csv", c, len(outside), total, outside[0].Explain(c == manifest.Loss))
		}
	}
	for _, p := range r.Pods {
		for _, c := range p.Containers {
			if c.LastExit != "" {
				c.LastExit = ", last after " + c.LastExit
			}
			if c.Restarts > c.EarlyRestarts { // restarts before the timeline are a part of the start-up
				r.warn(manifest.Exit, "pod %s: container %s restarted %d times%s", p.Name, c.Name, c.Restarts-c.EarlyRestarts, c.LastExit)
			}
		}
		for _, message := range p.Skipped {
			r.warn("", "pod %s: %s", p.Name, message)
		}
	}
	r.sortWarnings()
}

// sortWarnings puts the warnings that make the run invalid first.
func (r *Record) sortWarnings() {
	rank := func(w Warning) int {
		if w.Invalid {
			return 0
		}
		return 1
	}
	slices.SortStableFunc(r.Warnings, func(a, b Warning) int { return rank(a) - rank(b) })
}

// pairMisses reports whether a pair of pods misses a criterion, which is Loss or Delay.
// Release 0.3.0 recorded only the verdict of a pair, so every pair outside the tolerance misses Delay unless it is only lossy.
func pairMisses(p rtt.Pair, c manifest.Criterion) bool {
	if c == manifest.Loss {
		return p.Lossy
	}
	onlyLossy := p.Lossy && !p.Delayed
	return p.Verdict == rtt.Outside && !onlyLossy
}

// checkDigests adds a finding if the run has used another build of an image than its other pods, or than the earlier runs
// that count. Two rules apply: an image name always has the same digest, and so does a container within one combination.
// Between combinations, a container may change its image, because the image can be a parameter.
func (r *Record) checkDigests(earlier []Record) {
	type source struct{ digest, run, node string }
	first := map[string]source{} // where each image, and each container of a combination, first had a digest
	for _, run := range append(slices.Clip(earlier), *r) {
		for _, p := range run.Pods {
			for _, c := range p.Containers {
				if c.Digest() == "" {
					continue
				}
				// Each rule has its own key. Earlier runs only fill the map, and the pods of this run are compared with it.
				for _, key := range []string{c.Image, fmt.Sprintln(run.Combination, p.Workload, c.Name)} {
					if was, ok := first[key]; !ok {
						first[key] = source{c.Digest(), run.Name(), p.Node}
					} else if run.Name() == r.Name() && was.digest != c.Digest() {
						where := "in run " + was.run + "; give each build its own directory with --out"
						if was.run == r.Name() {
							where = "on node " + was.node + "; load the same image into all nodes, or use spec.images"
						}
						r.AddFinding(manifest.Image, "container %s of %s had the image digest %.19s on node %s, and %.19s %s", c.Name, p.Workload,
							c.Digest(), p.Node, was.digest, where)
					}
				}
			}
		}
	}
}

// warnOfMissingMetrics names the metrics that some runs have and others lack.
func warnOfMissingMetrics(runs []Record) {
	for _, name := range metricNames(runs) {
		for i := range runs {
			if _, ok := runs[i].Metrics[name]; !ok {
				runs[i].warn("", "the run has no sample of %s, unlike other runs", name)
			}
		}
	}
}

// Unmet lists the criteria that make the run invalid.
func (r Record) Unmet() string {
	var all []string
	for _, w := range r.Warnings {
		if w.Invalid && w.Criterion != "" {
			all = append(all, string(w.Criterion))
		}
	}
	return strings.Join(slices.Compact(slices.Sorted(slices.Values(all))), " ")
}
