package results

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/disturbance"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// Cautions returns what a reader must know before the results, although the runs count. The summary and the report begin with it.
func (d *Directory) Cautions() []string {
	all := []string{}
	for _, doubt := range d.Doubts {
		all = append(all, cli.Plain(doubt))
	}
	// ofRuns adds a caution with the number of counted runs for which a condition holds, unless there are none.
	ofRuns := func(holds func(Record) bool, what string) {
		if n := countRuns(d.Records, holds); n > 0 {
			all = append(all, cli.Plain(fmt.Sprintf("%d of %d counted runs %s", n, len(d.Records), what)))
		}
	}
	for _, c := range manifest.Criteria {
		const waived, invalid = false, true // the second argument of missed
		ofRuns(func(r Record) bool { return r.missed(c, waived) }, "missed the criterion "+string(c)+", which spec.accept waives")
		ofRuns(func(r Record) bool { return r.missed(c, invalid) }, "are invalid by the criterion "+string(c))
	}
	ofRuns(func(r Record) bool {
		return len(r.Disturbance.Seconds) > 0 && r.Disturbance.Share <= disturbance.Limit
	}, "had disturbed seconds, within the limit")
	var inPath []string
	for _, r := range d.Records {
		inPath = append(inPath, r.ChangedInPath...)
	}
	slices.Sort(inPath)
	ofRuns(func(r Record) bool { return len(r.ChangedInPath) > 0 },
		"may have run programs from PATH that changed during the experiment: "+strings.Join(slices.Compact(inPath), ", "))
	ofRuns(Record.crashedEarly, "had a container that crashed before the timeline")
	ofRuns(func(r Record) bool { return len(r.Pods) > 0 && !slices.ContainsFunc(r.Pods, Pod.hasSamples) }, "have no samples")
	silent := map[string]string{}                  // for each workload, the name of a pod without samples
	for _, r := range slices.Backward(d.Records) { // so that the example from the first run is written last
		maps.Copy(silent, r.silentPods())
	}
	for _, workload := range slices.Sorted(maps.Keys(silent)) {
		ofRuns(func(r Record) bool { return r.silentPods()[workload] != "" },
			fmt.Sprintf("have pods of %s without samples, such as %s", workload, silent[workload]))
	}
	// The rejected runs fall into two classes: a run that failed or had an unplanned exit, and any other invalid run.
	crashed := countRuns(d.Rejected, func(r Record) bool { return r.Verdict == Failed || r.missed(manifest.Exit, true) })
	if crashed > 0 {
		all = append(all, fmt.Sprintf("%d of %d attempts crashed or failed, and the results leave them out", crashed, len(d.All())))
	}
	if others := len(d.Rejected) - crashed; others > 0 {
		all = append(all, fmt.Sprintf("%d of %d attempts were invalid, and the results leave them out", others, len(d.All())))
	}
	return all
}

func countRuns(runs []Record, holds func(Record) bool) (n int) {
	for _, r := range runs {
		if holds(r) {
			n++
		}
	}
	return n
}

// missed reports whether the run did not meet a criterion. If invalid is true, only a miss that made the run invalid
// counts. If invalid is false, only a miss that spec.accept waives counts.
func (r Record) missed(c manifest.Criterion, invalid bool) bool {
	return slices.ContainsFunc(r.Warnings, func(w Warning) bool { return w.Criterion == c && w.Invalid == invalid })
}

// waived reports whether the run is valid only because of spec.accept.
func (r Record) waived() bool {
	return r.Verdict == Valid && slices.ContainsFunc(r.Warnings, func(w Warning) bool { return w.Criterion != "" })
}

// crashedEarly reports whether a container restarted before the timeline started.
func (r Record) crashedEarly() bool {
	return slices.ContainsFunc(r.Pods, func(p Pod) bool {
		return slices.ContainsFunc(p.Containers, func(c Container) bool { return c.EarlyRestarts > 0 })
	})
}

func (p Pod) hasSamples() bool { return len(p.Metrics) > 0 }

// silentPods returns the first pod without samples of each workload in which other pods have samples.
func (r Record) silentPods() map[string]string {
	measuring := map[string]bool{}
	for _, p := range r.Pods {
		measuring[p.Workload] = measuring[p.Workload] || p.hasSamples()
	}
	silent := map[string]string{}
	for _, p := range slices.Backward(r.Pods) {
		if measuring[p.Workload] && !p.hasSamples() {
			silent[p.Workload] = p.Name
		}
	}
	return silent
}
