package manifest

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/internal/text/yamldoc"
	"github.com/planetmesh/planetmesh/testbed/plugin/timeline"
)

// A run is invalid if it ends before one of its events, or if an event finds too few pods. The checks in this file refuse
// an experiment in which that would happen in every run, before any time is spent on runs.

// longestRun returns the latest time of the timeline that a run can reach, and the key that sets that time.
// A run that waits for Jobs can last until its timeout. Any other run ends after spec.duration.
func (e *Experiment) longestRun(r *Run) (end time.Duration, key string) {
	hasJobs := slices.ContainsFunc(r.Workloads, func(w Workload) bool { return w.Finishes && w.Pods > 0 })
	if hasJobs && !e.HasFixedLength() {
		return e.Timeout + e.Duration, "spec.timeout"
	}
	return e.Duration, "spec.duration"
}

// checkFeasibleEvent refuses an event that would make every run invalid.
func (e *Experiment) checkFeasibleEvent(r *yamldoc.Reader, run *Run, event timeline.Event, field string) {
	end, key := e.longestRun(run)
	pods := len(run.concerned(event, run.Workloads...))
	mustTakePlace := event.Every == 0 || e.checksTimes
	isolatesByNameOnly := event.Action == timeline.Isolate && event.Metric == "" && event.Site == ""
	switch {
	case e.Accepts(Event) || r.Broken(field):
	// A missed event leaves the run valid, or the event has a fault already.
	case event.At > end && mustTakePlace:
		r.Fault(field+".at", fmt.Sprintf("every run ends by %v, before this event", end), "an earlier time, or a longer "+key)
	case event.Count > pods:
		r.Fault(field+".count", fmt.Sprintf("the event concerns only %d pods", pods), "a lower count")
	case isolatesByNameOnly && cmp.Or(event.Count, pods) == run.Pods():
		r.Fault(field, "the partition has all pods, and so separates none", "WORKLOAD-INDEX in pods, or a count")
	}
}

// checkFeasiblePlanet refuses a Planet that names unknown pods, or that would make every run invalid.
func (e *Experiment) checkFeasiblePlanet(r *Run) error {
	if r.Planet == nil {
		return nil
	}
	// Traffic is unshaped once the Planet's own duration is over, and a run with such traffic misses the criterion Delay.
	// Every run lasts at least e.Duration. The nanosecond allows a Planet that ends at exactly that time.
	if e.Judged && !e.Accepts(Delay) && r.Network.Ended(e.Duration-time.Nanosecond) {
		return fmt.Errorf("spec.duration: traffic is unshaped after %s, and a run takes at least %v; remove or raise the Planet's duration", r.Planet.Spec.Duration, e.Duration)
	}
	end, key := e.longestRun(r)
	// checkTime refuses entry i of a list of the Planet's spec if no run reaches the entry's time.
	checkTime := func(list string, i int, text string) error {
		at, _ := textfmt.ParseDuration(text) // Compile has checked the text
		if at > end && e.Judged && !e.Accepts(Event) {
			return fmt.Errorf("spec.%s[%d].at: every run ends by %v; want an earlier time, or a longer %s in the Experiment", list, i, end, key)
		}
		return nil
	}
	var err error
	for i, link := range r.Written.Links {
		err = cmp.Or(err, checkTime("links", i, link.At))
	}
	for i, partition := range r.Written.Partitions {
		err = cmp.Or(err, checkTime("partitions", i, partition.At), r.checkPodNames("partitions", i, partition.Pods))
	}
	for i, nat := range r.Written.NATs {
		err = cmp.Or(err, r.checkPodNames("nats", i, nat.Pods))
	}
	return err
}

// checkPodNames returns an error unless each of names is a pod that the Planet selects.
// The names come from entry i of a list of the Planet's spec.
func (r *Run) checkPodNames(list string, i int, names []string) error {
	known := map[string]bool{}
	for _, w := range r.Workloads {
		hasFixedNames := w.indexed || w.text("kind") == "Pod"
		if len(names) > 0 && r.selects(w) && hasFixedNames {
			for _, p := range r.pods(w) {
				known[p.ID] = true
			}
		}
	}
	for _, name := range names {
		if !known[name] {
			return fmt.Errorf("spec.%s[%d].pods: no pod %.64q; want the name of a Pod, or NAME-INDEX for a Job or StatefulSet", list, i, name)
		}
	}
	return nil
}

// checkWarmUp refuses a warm-up that leaves nothing to measure.
func (e *Experiment) checkWarmUp(r *Run) error {
	if end, key := e.longestRun(r); e.checksTimes && e.WarmUp > 0 && e.WarmUp >= end {
		return fmt.Errorf("%s: spec.warmUp: every run ends by %v, within the warm-up; want a shorter warm-up, or a longer %s", e.file, end, key)
	}
	return nil
}
