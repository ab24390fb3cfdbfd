package results

import (
	"regexp"
	"strconv"
	"strings"

	"gonum.org/v1/plot"

	"github.com/planetmesh/planetmesh/testbed/plugin/figure"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// suffixUnits are the units that the end of a name implies, as in Prometheus.
var suffixUnits = map[string]string{
	"seconds": "s", "s": "s", "ms": "ms", "us": "µs", "ns": "ns", "bytes": "bytes", "percent": "%",
	"kbps": "kbit/s", "mbps": "Mbit/s", "gbps": "Gbit/s", "mbit": "Mbit/s",
}

// label returns the text of an axis for a metric or a parameter, with its unit if that is known.
func (r *report) label(name string) string {
	if unit := r.experiment.Plot.Units[name]; unit != "" {
		return name + " (" + unit + ")"
	}
	if name == Seconds {
		return "duration of the run (s)"
	}
	i := strings.LastIndex(name, "_")
	unit := suffixUnits[name[i+1:]]
	if i > 0 && unit != "" && !strings.HasSuffix(name[:i], "_per") { // the unit of requests_per_s is not the second
		return name[:i] + " (" + unit + ")"
	}
	return name
}

// quantity matches a value such as 50ms, and captures its number and its unit.
var quantity = regexp.MustCompile(`^([0-9]{1,15}(?:\.[0-9]{1,9})?)([A-Za-z%]*)$`)

// axis returns the axis for a parameter, and the position of each value on that axis. Distinct numbers with the same unit
// are placed by their size, on a linear scale, which keeps a linear law straight.
// Other values are spaced evenly, in their order. The ticks show the values as they are written, with their units.
func (r *report) axis(p manifest.Parameter) (positions map[string]float64, a figure.Axis) {
	positions = map[string]float64{}
	units, numbers := map[string]bool{}, map[float64]bool{}
	for _, v := range p.Values {
		if m := quantity.FindStringSubmatch(v); m != nil {
			number, _ := strconv.ParseFloat(m[1], 64) // the pattern has checked the syntax
			positions[v] = number
			numbers[number] = true
			units[m[2]] = true
		}
	}
	numeric := len(numbers) == len(p.Values) && len(units) == 1
	a.Label = r.label(p.Name)
	for i, v := range p.Values {
		if !numeric {
			positions[v] = float64(i + 1)
		}
		a.Ticks = append(a.Ticks, plot.Tick{Value: positions[v], Label: v})
	}
	return positions, a
}
