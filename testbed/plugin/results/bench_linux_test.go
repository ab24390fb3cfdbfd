package results

import (
	"fmt"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/planetmesh/planetmesh/internal/testsupport/benchtest"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// BenchmarkRuns reports an experiment with two parameters and five repetitions. Each run has three pods with 100 samples of two metrics.
func BenchmarkRuns(b *testing.B) {
	const repetitions = 5
	for _, runs := range []int{10, 1000} {
		b.Run(fmt.Sprint("runs=", runs, "/planet report"), func(b *testing.B) {
			e := &manifest.Experiment{Name: "x"}
			e.Parameters = []manifest.Parameter{{Name: "size"}, {Name: "mode", Values: []string{"a", "b"}}}
			for size := range runs / repetitions / 2 {
				e.Parameters[0].Values = append(e.Parameters[0].Values, fmt.Sprint(size+1))
			}
			d, random := mustBegin(b, e), rand.New(rand.NewPCG(1, 2))
			for repetition := range repetitions {
				for i, values := range e.Combinations() {
					r := Record{Combination: i + 1, Repetition: repetition + 1, Parameters: values}
					r.Pods = []Pod{{Name: "a"}, {Name: "b"}, {Name: "c"}}
					mustFinish(b, d, r, func(w io.Writer, _ int) {
						for second := range 100 {
							fmt.Fprintf(w, "latency_ms,%.3f,%d\n", 100+20*random.ExpFloat64(), started+second)
							fmt.Fprintf(w, "queue,%d,%d\n", random.IntN(50), started+second)
						}
					})
				}
			}
			benchtest.Measure(b, func() func() {
				return func() {
					_, err := d.WriteReports(e, nil, 0)
					must(b, err)
				}
			})
		})
	}
}
