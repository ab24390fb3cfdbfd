package results

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

func TestTimeToTheNextSampleIgnoresTheOldLeaderAndNamesMissingTimes(t *testing.T) {
	samples := [][][2]float64{ // the value and the time
		{{1, 9}, {1, 10.1}, {1, 20.1}, {1, 32.5}},
		{{0, 10.2}, {1, 10.75}, {1, 11}, {1, 41}},
	}
	run := Record{End: time.Unix(started+40, 0), Pods: []Pod{{Name: "a"}, {Name: "b"}}, Stopwatches: []*Stopwatch{
		{Metric: "leader", AtSeconds: 10, Except: []string{"a"}},
		{Metric: "leader", AtSeconds: 20, Except: []string{"a"}, ForSeconds: 15},
		{Metric: "leader", AtSeconds: 30, Except: []string{"a"}, ForSeconds: 2},
		{Metric: "leader", AtSeconds: 39},
	}}
	run = mustFinish(t, mustBegin(t, &manifest.Experiment{Rules: manifest.RulesOf(manifest.APIVersion)}), run, func(w io.Writer, pod int) {
		for _, s := range samples[pod] {
			fmt.Fprintf(w, "leader,%v,%.3f\n", s[0], started+s[1])
		}
	})
	got := run.Statistics["time_to_leader_ms"]
	if got[Count] != 2 || got[Min] != 750 || got[Max] != 2500 || len(run.Warnings) != 1 ||
		!strings.Contains(run.Warnings[0].Message, "2 of 4 events") {
		t.Errorf("got %v and %+v", got, run.Warnings)
	}
}
