package plugin

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
	"github.com/planetmesh/planetmesh/testbed/plugin/runner"
)

// summary is the output of planet run, as text or as JSON.
//
// A run is invalid if a check has found that its measurements are unreliable. Such a run is rejected and repeated.
// Only an experiment of version v1alpha1 counts its invalid runs. A pair is two pods of a run, whose measured RTT is
// compared with the RTT that the Planet specifies.
type summary struct {
	Name                 string              `json:"name"`
	Directory            string              `json:"directory"`
	Archive              string              `json:"archive"`
	Report               string              `json:"report"`
	Runs                 int                 `json:"runs"`
	Resumed              int                 `json:"resumed"`      // of Runs, those that an earlier command made
	DegradedRuns         int                 `json:"degradedRuns"` // of Runs, those whose Planet was not in effect all the time
	InvalidRuns          int                 `json:"invalidRuns"`  // of Runs; only an experiment of version v1alpha1 has any
	RejectedRuns         int                 `json:"rejectedRuns"` // not among Runs, because they failed or are invalid
	Pairs                int                 `json:"pairs"`
	PairsWithinTolerance int                 `json:"pairsWithinTolerance"`
	PartitionedPairs     int                 `json:"partitionedPairs"` // of PairsWithinTolerance
	Results              []results.Summary   `json:"results"`          // the means
	Statistics           []results.Summary   `json:"statistics"`       // all other statistics
	Warnings             []results.Warning   `json:"warnings"`
	Cautions             []string            `json:"cautions"`
	Replay               *results.Comparison `json:"replay,omitempty"`
	Contents             contents            `json:"contents"`

	otherVersion bool // Replay is the result of --compare
}

// add fills the summary with the results, the counts and the warnings of all runs in a directory.
func (s *summary) add(d *results.Directory) {
	records := d.Records
	s.Cautions = d.Cautions()
	s.Runs = len(records)
	s.RejectedRuns = len(d.Rejected)
	s.Results = results.Summarise(records, results.Mean)
	s.Statistics = results.Summarise(records, results.Statistics[1:]...) // all but the mean
	s.Warnings = []results.Warning{}                                     // [] in JSON, and not null
	for _, r := range records {
		s.Warnings = append(s.Warnings, r.Warnings...)
		if r.Verdict == results.Invalid {
			s.InvalidRuns++
		}
		if r.Degraded() {
			s.DegradedRuns++
		}
		within, total := rtt.Count(r.Network)
		s.Pairs += total
		s.PairsWithinTolerance += within
		for _, p := range r.Network {
			if p.Partitioned && p.Verdict == rtt.OK {
				s.PartitionedPairs++
			}
		}
	}
	for _, r := range d.Rejected {
		s.Warnings = append(s.Warnings, r.Warnings...)
	}
}

func (s summary) has(metric string) bool {
	return slices.ContainsFunc(s.Results, func(r results.Summary) bool { return r.Metric == metric })
}

// warnOfMissingMetrics warns of each metric that spec.plot names, and that no pod has written.
func (s summary) warnOfMissingMetrics(progress io.Writer, e *manifest.Experiment) {
	if s.Runs == 0 {
		return
	}
	if y := e.Plot.Y; y != "" && !s.has(y) {
		fmt.Fprintf(progress, "warning: the plot is empty: no pod wrote the metric %s of spec.plot.y\n", y)
	}
	for _, metric := range slices.Sorted(maps.Keys(e.Plot.Predictions)) {
		if model := e.Plot.Predictions[metric]; !s.has(metric) || !s.has(model) {
			fmt.Fprintf(progress, "warning: spec.plot.predictions draws nothing for %s: the pods must write both %[1]s and %s\n", metric, model)
		}
	}
}

// print writes the summary as text: the cautions, a table of the results, the counts, the warnings and the paths.
func (s summary) print(out io.Writer, records []results.Record) error {
	w := tabwriter.NewWriter(out, 0, 0, 3, ' ', 0)
	for _, caution := range s.Cautions {
		fmt.Fprintln(w, "caution:", caution)
	}
	rows := results.Rows(results.Summarise(records, results.Statistics...), results.P50, results.P99, results.Rate)
	if s.Replay != nil {
		rows = s.Replay.Rows()
	}
	for _, row := range rows {
		fmt.Fprintln(w, strings.Join(row, "\t"))
	}
	fmt.Fprintln(w)
	if s.Replay != nil && s.Runs == 0 {
		fmt.Fprintln(w, "replay:  no run counts, so nothing was compared")
	} else if s.otherVersion {
		fmt.Fprintln(w, "verdict:", s.Replay.Sentence())
	} else if s.Replay != nil {
		same := map[bool]string{true: "the same", false: "other"}
		images := same[s.Replay.SameImages] + " images"
		if slices.ContainsFunc(records, results.Record.UsesHost) {
			images = "the programs of this machine"
		}
		fmt.Fprintf(w, "replay:  means within %.1f %% of the archive, with %s locations and %s\n", s.Replay.DeviationPercent, same[s.Replay.SamePlacement], images)
		fmt.Fprintln(w, "verdict:", s.Replay.Sentence())
	}
	if s.Pairs > 0 {
		fmt.Fprintf(w, "network: %d/%d pairs within tolerance\n", s.PairsWithinTolerance, s.Pairs)
	}
	fmt.Fprintf(w, "runs:    %d counted, %d rejected\n", s.Runs, s.RejectedRuns)
	if s.Replay == nil && slices.ContainsFunc(records, func(r results.Record) bool { return len(r.Changed) > 0 }) {
		fmt.Fprintln(w, "note:   ", results.ChangedLegend)
	}
	if s.InvalidRuns > 0 {
		fmt.Fprintf(w, "warning: %d invalid runs count towards the results; with apiVersion %s, such runs are repeated instead\n", s.InvalidRuns, manifest.APIVersion)
	}
	if s.DegradedRuns > 0 {
		fmt.Fprintf(w, "warning: in %d of %d runs the Planet was not in effect all the time; see planet_state in runs.csv\n", s.DegradedRuns, s.Runs)
	}
	for _, warning := range s.Warnings[:min(len(s.Warnings), runner.MaxWarnings)] {
		fmt.Fprintf(w, "warning: run %s: %s\n", warning.Run, cli.Plain(warning.Text()))
	}
	if more := len(s.Warnings) - runner.MaxWarnings; more > 0 {
		fmt.Fprintf(w, "warning: %d more are in warnings.csv\n", more)
	}
	s.Contents.print(w, s.Archive != "")
	fmt.Fprintf(w, "results: %s\nreport:  %s\narchive: %s\n", s.Directory, s.Report, cmp.Or(s.Archive, "none"))
	return w.Flush()
}
