package results

import (
	"encoding/csv"
	"io"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/internal/testbed/plugin/rtt"
)

// table is a CSV file whose rows begin with the values of the parameters.
type table struct {
	file       string
	parameters []manifest.Parameter
	rows       [][]string
}

func newTable(file string, e *manifest.Experiment, columns ...string) *table {
	t, names := &table{file: file, parameters: e.Parameters}, manifest.Values{}
	for _, p := range e.Parameters {
		if names[p.Name] = p.Name; slices.Contains(columns, p.Name) {
			names[p.Name] = "params." + p.Name
		}
	}
	t.add(names, columns...)
	return t
}

func (t *table) add(values manifest.Values, cells ...string) {
	var row []string
	for _, p := range t.parameters {
		row = append(row, values[p.Name])
	}
	t.rows = append(t.rows, append(row, cells...))
}

// number has ten digits, which leaves out the rounding errors of a mean.
func number(v float64) string { return strconv.FormatFloat(v, 'g', 10, 64) }

// WriteReports writes the CSV files and the plot, and returns their names. original is nil but for a replay.
func (d *Directory) WriteReports(e *manifest.Experiment, original *Archive) (names []string, err error) {
	tables := append(detailTables(e, d.Records), runsTable(e, d.Records), summaryTable(e, d.Records))
	if original != nil {
		t := newTable("comparison.csv", e, "metric", "archive", "replay", "deviation_percent")
		for _, r := range original.Compare(d.Records).Results {
			replay := ""
			if r.Replay != nil {
				replay = number(*r.Replay)
			}
			t.add(r.Parameters, r.Metric, number(r.Archive), replay, number(r.DeviationPercent))
		}
		tables = append(tables, t)
	}
	for _, t := range tables {
		if err := d.replace(t.file, func(w io.Writer) error { return csv.NewWriter(w).WriteAll(t.rows) }); err != nil {
			return nil, err
		}
		names = append(names, t.file)
	}
	return append(names, "plot.svg"), d.write("plot.svg", chart(e, d.Records, original).SVG())
}

func runsTable(e *manifest.Experiment, records []Record) *table {
	metrics := metricNames(records)
	t := newTable("runs.csv", e, slices.Concat([]string{"run"}, metrics, []string{"pairs", "pairs_within_tolerance", "planet_state", "started", "directory"})...)
	for _, r := range records {
		row := []string{strconv.Itoa(r.Repetition)}
		for _, name := range metrics {
			row = append(row, "")
			if value, ok := r.Metrics[name]; ok {
				row[len(row)-1] = number(value)
			}
		}
		within, total := rtt.Count(r.Network)
		t.add(r.Parameters, append(row, strconv.Itoa(total), strconv.Itoa(within), r.PlanetState(), r.Started.UTC().Format(time.RFC3339), runsDir+"/"+r.Name())...)
	}
	return t
}

// PlanetState is the state of the run's Planet at its end, or "Interrupted" if an agent restarted during the run.
func (r Record) PlanetState() string {
	switch {
	case r.Planet == nil:
		return ""
	case r.Planet.Interruptions > 0:
		return "Interrupted"
	}
	return string(r.Planet.State)
}

func summaryTable(e *manifest.Experiment, records []Record) *table {
	t := newTable("summary.csv", e, "metric", "runs", "mean", "min", "max")
	for _, s := range Summarise(records) {
		t.add(s.Parameters, s.Metric, strconv.Itoa(s.Runs), number(s.Mean), number(s.Min), number(s.Max))
	}
	return t
}

func detailTables(e *manifest.Experiment, records []Record) []*table {
	pods := newTable("pods.csv", e, "run", "pod", "workload", "index", "location", "node", "container", "image", "digest", "restarts")
	metrics := newTable("metrics.csv", e, "run", "pod", "location", "metric", "count", "mean")
	network := newTable("network.csv", e, "run", "from", "to", "from_location", "to_location", "at_seconds", "target_ms", "rtt_ms", "sent", "lost", "partitioned", "verdict")
	for _, r := range records {
		run := strconv.Itoa(r.Repetition)
		for _, p := range r.Pods {
			for _, c := range p.Containers {
				pods.add(r.Parameters, run, p.Name, p.Workload, p.index(), p.Location, p.Node, c.Name, c.Image, c.Digest(), strconv.Itoa(c.Restarts))
			}
			for _, name := range slices.Sorted(maps.Keys(p.Metrics)) {
				metrics.add(r.Parameters, run, p.Name, p.Location, name, strconv.Itoa(p.Metrics[name].Count), number(p.Metrics[name].Mean))
			}
		}
		for _, p := range r.Network {
			network.add(r.Parameters, run, p.From, p.To, p.FromLocation, p.ToLocation, number(p.AtSeconds), number(p.TargetMs), number(p.RTTMs),
				strconv.Itoa(p.Sent), strconv.Itoa(p.Lost), strconv.FormatBool(p.Partitioned), string(p.Verdict))
		}
	}
	return []*table{pods, metrics, network}
}
