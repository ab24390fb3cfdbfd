package results

import (
	"cmp"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/plot"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
)

// chart draws one metric over one parameter, with a line for each combination of the others. Without a parameter that
// varies, it draws the metric over the runs. A replay's archive is dashed.
func chart(e *manifest.Experiment, records []Record, original *Archive) plot.Plot {
	metric := cmp.Or(e.Plot.Y, metricNames(records)[0])
	p := plot.Plot{Title: e.Name + ": " + metric + " of each run", X: "run", Y: metric}
	x := slices.IndexFunc(e.Parameters, func(q manifest.Parameter) bool { return q.Name == e.Plot.X || e.Plot.X == "" && len(q.Values) > 1 })
	var positions map[string]float64
	if x >= 0 {
		p.Title = e.Name + ": mean and range of " + metric
		p.X = e.Parameters[x].Name
		positions, p.Ticks = axis(e.Parameters[x])
	}
	sets := [][]Record{records}
	if original != nil {
		sets = append(sets, original.Records)
	}
	colours := map[string]int{}
	for set, records := range sets {
		points := map[string]map[float64][]float64{} // by line and x
		for _, r := range records {
			value, ok := r.Metrics[metric]
			if !ok {
				continue
			}
			at, others := float64(r.Repetition), maps.Clone(r.Parameters)
			for i, q := range e.Parameters {
				if i == x {
					at = positions[others[q.Name]]
				}
				if i == x || len(q.Values) == 1 {
					delete(others, q.Name)
				}
			}
			if tick := (plot.Tick{At: at, Label: strconv.Itoa(r.Repetition)}); x < 0 && !slices.Contains(p.Ticks, tick) {
				p.Ticks = append(p.Ticks, tick)
			}
			name := others.String()
			if _, ok := colours[name]; !ok {
				colours[name] = len(colours)
			}
			if points[name] == nil {
				points[name] = map[float64][]float64{}
			}
			points[name][at] = append(points[name][at], value)
		}
		for _, name := range slices.SortedFunc(maps.Keys(points), func(a, b string) int { return colours[a] - colours[b] }) {
			l := line(points[name])
			l.Name, l.Colour, l.Dashed = name, colours[name], set == 1
			if original != nil {
				l.Name = strings.TrimSpace(name + " " + []string{"replay", "archive"}[set])
			}
			p.Lines = append(p.Lines, l)
		}
	}
	return p
}

func line(values map[float64][]float64) (l plot.Line) {
	for _, at := range slices.Sorted(maps.Keys(values)) {
		var m Metric
		for _, v := range values[at] {
			m = m.Add(1, v)
		}
		l.Points, l.Ranges = append(l.Points, [2]float64{at, m.Mean}), append(l.Ranges, [2]float64{slices.Min(values[at]), slices.Max(values[at])})
	}
	return l
}

var quantity = regexp.MustCompile(`^([0-9]{1,15}(?:\.[0-9]{1,9})?)([A-Za-z%]*)$`)

// axis places a parameter's values by their number if all have the same unit, and otherwise evenly.
func axis(p manifest.Parameter) (positions map[string]float64, ticks []plot.Tick) {
	positions, units, numbers := map[string]float64{}, map[string]bool{}, map[float64]bool{}
	for _, v := range p.Values {
		if m := quantity.FindStringSubmatch(v); m != nil {
			positions[v], _ = strconv.ParseFloat(m[1], 64)
			units[m[2]], numbers[positions[v]] = true, true
		}
	}
	for i, v := range p.Values {
		if len(numbers) < len(p.Values) || len(units) > 1 {
			positions[v] = float64(i + 1)
		}
		ticks = append(ticks, plot.Tick{At: positions[v], Label: v})
	}
	return positions, ticks
}
