package figures

import (
	"os"

	"github.com/planetmesh/planetmesh/internal/lab/plot"
)

// plotted are the scenarios of the plot.
var plotted = []Scenario{MassStart, Join, Heal, CrashViews, Idle}

// Plot writes an SVG file with the convergence time (above) and the traffic (below) against the number of gateways.
// Each scenario is a line through its medians, with bars up to the longest time.
func Plot(path string, figures []Figure) error {
	times := plot.Plot{Title: "Convergence time", X: "gateways", Y: "s"}
	traffic := plot.Plot{Title: "Traffic", X: "gateways", Y: "B/s per gateway"}
	for i, scenario := range plotted {
		took, sent := plot.Line{Name: title(scenario), Colour: i}, plot.Line{Name: title(scenario), Colour: i}
		for _, n := range sizes(figures, scenario) {
			sum := Summarise(pick(figures, scenario, Planetmesh, n))
			if sum.Count == 0 {
				continue
			}
			took.Points = append(took.Points, [2]float64{float64(n), sum.Median.Seconds()})
			took.Ranges = append(took.Ranges, [2]float64{sum.Median.Seconds(), sum.Max.Seconds()})
			if sum.AtLeast(0.5) {
				took.Name, took.Dashed = title(scenario)+" (lower bound)", true
			}
			perSecond := sum.During
			if scenario == Idle {
				sent.Name, perSecond = "idle", sum.Idle
			}
			if perSecond > 0 {
				sent.Points = append(sent.Points, [2]float64{float64(n), perSecond})
			}
		}
		if traffic.Lines = append(traffic.Lines, sent); scenario != Idle {
			times.Lines = append(times.Lines, took)
		}
	}
	return os.WriteFile(path, plot.Stack(times, traffic), 0o644) //nolint:gosec // a document
}
