package results

import (
	"fmt"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

func TestAxesHaveUnitsAndAreLinear(t *testing.T) {
	r := report{experiment: &manifest.Experiment{Plot: manifest.Axes{Units: map[string]string{"goodput": "MB/s"}}}}
	for name, want := range map[string]string{"commit_ms": "commit (ms)", "goodput": "goodput (MB/s)", "ops_per_s": "ops_per_s", "ms": "ms"} {
		if got := r.label(name); got != want {
			t.Errorf("%s has the label %q, want %q", name, got, want)
		}
	}
	if at, _ := r.axis(manifest.Parameter{Values: []string{"4", "8", "16"}}); at["16"]-at["8"] != 2*(at["8"]-at["4"]) {
		t.Errorf("the positions %v bend a linear law", at)
	}
}

// The standard error of each mean is 10/√3, so the margin is t(0.975, 4) × √(200/3) = 2.7764 × 8.1650.
func TestEffectsCompareValuesThatDifferInOneParameter(t *testing.T) {
	e := manifest.Experiment{Parameters: []manifest.Parameter{{Name: "a", Values: []string{"1", "2"}},
		{Name: "b", Values: []string{"x", "y"}}}}
	var records []Record
	for i, values := range e.Combinations() {
		for _, noise := range []float64{-10, 0, 10} {
			records = append(records, Record{Combination: i + 1, Parameters: values,
				Metrics: map[string]float64{"m": []float64{100, 105, 150, 50}[i] + noise}})
		}
	}
	const want = "[[m a=1 b=y b=x +5 -17.67 to 27.67 not significant] [m a=2 b=x a=1 +50 27.33 to 72.67 higher] " +
		"[m a=2 b=y a=1 -55 -77.67 to -32.33 lower] [m a=2 b=y b=x -100 -122.67 to -77.33 lower]]"
	if got := fmt.Sprint(effectRows(effects(e.Parameters, records))[1:]); got != want {
		t.Errorf("got %s", got)
	}
}
