package results

import (
	"bytes"
	"encoding/csv"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
)

// table is a CSV file whose rows begin with the values of the parameters.
type table struct {
	file       string
	parameters []manifest.Parameter
	text       bytes.Buffer
	writer     *csv.Writer
}

// newTable returns a table that has its header: the names of the experiment's parameters, and then columns.
// A parameter that has the name of one of columns gets the prefix "params.".
func newTable(file string, e *manifest.Experiment, columns ...string) *table {
	t := &table{file: file, parameters: e.Parameters}
	t.writer = csv.NewWriter(&t.text)
	names := manifest.Values{}
	for _, p := range e.Parameters {
		names[p.Name] = p.Name
		if slices.Contains(columns, p.Name) {
			names[p.Name] = "params." + p.Name
		}
	}
	t.add(names, columns...)
	return t
}

// A spreadsheet evaluates a cell that begins like a formula (CWE-1236). Negative numbers and options such as -O2 can
// call nothing, and stay as they are.
var (
	isFormula  = regexp.MustCompile(`^\s*[-=+@]`).MatchString
	isHarmless = regexp.MustCompile(`^(-[-\w.=%]*|[-+][0-9.]+(e[-+][0-9]+)?)$`).MatchString
)

// add appends a row with the values of the parameters, and then cells. It escapes a formula with an apostrophe.
func (t *table) add(values manifest.Values, cells ...string) {
	var row []string
	for _, p := range t.parameters {
		row = append(row, values[p.Name])
	}
	row = append(row, cells...)
	for i, cell := range row {
		if isFormula(cell) && !isHarmless(cell) {
			row[i] = "'" + cell
		}
	}
	_ = t.writer.Write(row) // into memory
}

// take returns the rows since the last call.
func (t *table) take() []byte {
	t.writer.Flush()
	return bytes.Clone(t.text.Next(t.text.Len()))
}

// number formats a value with ten digits, which leaves out the rounding errors of a mean.
func number(v float64) string { return strconv.FormatFloat(v, 'g', 10, 64) }

// runsTable returns runs.csv, which has a row for each run and a column for the mean of each metric.
func runsTable(e *manifest.Experiment, records []Record) *table {
	metrics := metricNames(records)
	t := newTable("runs.csv", e, slices.Concat([]string{"run"}, metrics,
		[]string{"pairs", "pairs_within_tolerance", "planet_state", "started", "directory", "verdict"})...)
	for _, r := range records {
		row := []string{strconv.Itoa(r.Repetition)}
		for _, name := range metrics {
			row = append(row, "")
			if value, ok := r.Metrics[name]; ok {
				row[len(row)-1] = number(value)
			}
		}
		within, total := rtt.Count(r.Network)
		t.add(r.Parameters, append(row, strconv.Itoa(total), strconv.Itoa(within), r.PlanetState(),
			r.Started.UTC().Format(time.RFC3339), r.Dir(), string(r.Verdict))...)
	}
	return t
}

// optional formats a value with a number of digits, and nil as "".
func optional(v *float64, digits int) string {
	if v == nil {
		return ""
	}
	return strconv.FormatFloat(*v, 'g', digits, 64)
}

// summaryTables returns the tables that sum up each combination over its runs, and for a replay the comparison with the archive.
func (r *report) summaryTables() []*table {
	means := newTable("summary.csv", r.experiment, "metric", "runs", "mean", "min", "max")
	statistics := newTable("statistics.csv", r.experiment, "metric", "statistic", "runs", "mean", "margin", "min", "max")
	for _, s := range Summarise(r.Records, Statistics...) {
		if s.Statistic == Mean {
			means.add(s.Parameters, s.Metric, strconv.Itoa(s.Runs), number(s.Mean), number(s.Min), number(s.Max))
		}
		statistics.add(s.Parameters, s.Metric, string(s.Statistic), strconv.Itoa(s.Runs), number(s.Mean),
			optional(s.Margin, 10), number(s.Min), number(s.Max))
	}
	if r.original == nil {
		return []*table{means, statistics}
	}
	t := newTable("comparison.csv", r.experiment, "metric", "archive", "replay", "deviation_percent", "margin", "verdict")
	for _, d := range r.comparison.Results {
		t.add(d.Parameters, d.Metric, optional(d.archived(), 10), optional(d.Replay, 10), number(d.DeviationPercent),
			optional(d.Margin, 10), string(d.Verdict))
	}
	return []*table{means, statistics, t}
}

// detailTables returns the tables with the details of each run: its pods, their metrics, its RTTs, its statistics and its events.
func detailTables(e *manifest.Experiment, records []Record) []*table {
	pods := newTable("pods.csv", e, "run", "pod", "workload", "index", "location", "node", "container", "image", "digest", "restarts")
	metrics := newTable("metrics.csv", e, "run", "pod", "location", "metric", "count", "mean")
	network := newTable("network.csv", e, "run", "from", "to", "from_location", "to_location", "at_seconds",
		"target_ms", "rtt_ms", "sent", "lost", "partitioned", "verdict")
	statistics := newTable("run-statistics.csv", e, "run", "metric", "statistic", "value")
	events := newTable("events.csv", e, "run", "at_seconds", "for_seconds", "kind", "subject")
	for _, r := range records {
		run := strconv.Itoa(r.Repetition)
		for _, metric := range metricNames([]Record{r}) {
			for _, s := range Statistics {
				if value, ok := r.value(metric, s); ok {
					statistics.add(r.Parameters, run, metric, string(s), number(value))
				}
			}
		}
		for _, event := range r.Events {
			events.add(r.Parameters, run, number(event.AtSeconds), number(event.ForSeconds), event.Kind, event.Subject)
		}
		for _, p := range r.Pods {
			for _, c := range p.Containers {
				pods.add(r.Parameters, run, p.Name, p.Workload, p.index(), p.Location, p.Node,
					c.Name, c.Image, c.Digest(), strconv.Itoa(c.Restarts))
			}
			for _, name := range slices.Sorted(maps.Keys(p.Metrics)) {
				metrics.add(r.Parameters, run, p.Name, p.Location, name, strconv.Itoa(p.Metrics[name].Count), number(p.Metrics[name].Mean))
			}
		}
		for _, p := range r.Network {
			network.add(r.Parameters, run, p.From, p.To, p.FromLocation, p.ToLocation,
				number(p.AtSeconds), number(p.TargetMs), number(p.RTTMs),
				strconv.Itoa(p.Sent), strconv.Itoa(p.Lost), strconv.FormatBool(p.Partitioned), string(p.Verdict))
		}
	}
	return []*table{pods, metrics, network, statistics, events}
}

// verdictTables returns the tables of verdicts and warnings. Unlike the other tables, these are for the rejected runs too.
func verdictTables(e *manifest.Experiment, records []Record) []*table {
	verdicts := newTable("verdicts.csv", e, "run", "verdict", "counts", "criteria", "directory")
	warnings := newTable("warnings.csv", e, "run", "reason", "message", "criterion", "invalid", "directory")
	for _, r := range records {
		run := strconv.Itoa(r.Repetition)
		verdicts.add(r.Parameters, run, string(r.Verdict), strconv.FormatBool(r.Attempt == 0), r.Unmet(), r.Dir())
		for _, w := range r.Warnings {
			warnings.add(r.Parameters, run, string(w.Reason), w.Message, string(w.Criterion), strconv.FormatBool(w.Invalid), r.Dir())
		}
	}
	return []*table{verdicts, warnings}
}
