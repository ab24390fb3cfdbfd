package results

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

func TestCautionsNameWhatTheMeansHide(t *testing.T) {
	measuring := Pod{Name: "a-0", Workload: "Job/a", Metrics: map[string]Metric{"x": {1, 1}}}
	server := Pod{Name: "b-0", Workload: "StatefulSet/b"}
	healthy := Record{Verdict: Valid, Pods: []Pod{measuring, server}}
	if got := (&Directory{Records: []Record{healthy}}).Cautions(); len(got) > 0 {
		t.Errorf("a healthy run has the cautions %q", got)
	}
	d := Directory{
		Records: []Record{
			healthy,
			{Verdict: Valid, Pods: []Pod{measuring, {Name: "a-1", Workload: "Job/a"}, {Name: "a-2", Workload: "Job/a"}}},
			{Verdict: Valid, Pods: []Pod{{Containers: []Container{{EarlyRestarts: 1}}}}, Warnings: []Warning{{Criterion: manifest.Delay}}},
		},
		Rejected: []Record{
			{Verdict: Invalid, Warnings: []Warning{{Criterion: manifest.Exit, Invalid: true}}},
			{Verdict: Failed},
			{Verdict: Invalid, Warnings: []Warning{{Criterion: manifest.Loss, Invalid: true}}},
		},
	}
	want := []string{
		"1 of 3 counted runs missed the criterion delay, which spec.accept waives",
		"1 of 3 counted runs had a container that crashed before the timeline",
		"1 of 3 counted runs have no samples",
		"1 of 3 counted runs have pods of Job/a without samples, such as a-1",
		"2 of 6 attempts crashed or failed, and the results leave them out",
		"1 of 6 attempts were invalid, and the results leave them out",
	}
	if diff := cmp.Diff(want, d.Cautions()); diff != "" {
		t.Errorf("(-want +got):\n%s", diff)
	}
}
