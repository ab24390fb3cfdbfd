package results

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	"gonum.org/v1/gonum/stat"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/testbed/plugin/disturbance"
	"github.com/planetmesh/planetmesh/testbed/plugin/figure"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
)

// ChangedLegend explains the mark that Rows gives a statistic.
const ChangedLegend = "* marks a statistic that a disturbance may have changed by more than 5 %"

// changeTolerance is the relative difference above which a statistic counts as changed.
const changeTolerance = 0.05

// flagChanged finds the statistics of a metric that a disturbance may have changed, and lists them in r.Changed.
// A valid run can have a few disturbed seconds, and those can decide a statistic such as P99.
// flagChanged computes the statistics again without the affected samples, and looks for differences above changeTolerance.
//
// For a sample without a time, it is unknown whether it is affected. flagChanged therefore tries both extremes.
// If 5 % of the run is disturbed, it leaves out the smallest 5 % of those samples, and then the largest 5 %.
func (r *Record) flagChanged(metric string, d *distribution, w window) {
	if len(r.Disturbance.Seconds) == 0 {
		return
	}
	withoutTime := d.intervals[untimed]
	slices.Sort(withoutTime)
	affected := int(math.Ceil(r.Disturbance.Share * float64(len(withoutTime))))
	changed := map[Statistic]bool{}
	compare := func(s Statistic, undisturbed float64) {
		value, ok := r.value(metric, s)
		isClose := math.Abs(value-undisturbed) <= changeTolerance*math.Abs(undisturbed) // false for NaN
		if ok && !isClose {
			changed[s] = true
		}
	}
	for _, kept := range [][]float64{withoutTime[affected:], withoutTime[:len(withoutTime)-affected]} {
		values := slices.Concat(d.undisturbed, kept)
		if len(values) == 0 {
			values = []float64{math.NaN()} // differs from everything
		}
		slices.Sort(values)
		compare(Mean, stat.Mean(values, nil))
		for s, q := range map[Statistic]float64{Min: 0, P50: 0.5, P95: 0.95, P99: 0.99, Max: 1} {
			compare(s, stat.Quantile(q, stat.Empirical, values, nil))
		}
	}
	if w.cutsAfter { // only then do the rates cover the whole window, so that they compare with a rate over its undisturbed part
		rate := float64(len(d.undisturbed)) / w.undisturbedSeconds(r.Disturbance)
		compare(Rate, rate)
		compare(SumRate, rate*stat.Mean(d.undisturbed, nil))
	}
	for _, s := range Statistics {
		if changed[s] {
			r.Changed[metric] = append(r.Changed[metric], s)
		}
	}
}

// undisturbedSeconds returns how much of the window a disturbance does not affect.
func (w window) undisturbedSeconds(report disturbance.Report) (seconds float64) {
	// The loop takes one second of the timeline at a time. The first and the last second may be partly outside the window.
	for at := w.from; at < w.to; at = math.Floor(at) + 1 {
		if !report.Affects(at) {
			seconds += min(w.to, math.Floor(at)+1) - at
		}
	}
	return seconds
}

// warnOfDisturbance names a disturbance within the limit, and the statistics that flagChanged has found.
// The runner has already added a finding for a disturbance above the limit.
func (r *Record) warnOfDisturbance() {
	var parts []string
	if d := r.Disturbance; len(d.Seconds) > 0 && d.Share <= disturbance.Limit {
		parts = append(parts, d.String())
	}
	var changed []string
	for _, metric := range slices.Sorted(maps.Keys(r.Changed)) {
		changed = append(changed, fmt.Sprint(metric, " ", r.Changed[metric]))
	}
	if len(changed) > 0 {
		parts = append(parts, "the disturbance may have changed "+strings.Join(changed, ", "))
	}
	if len(parts) > 0 {
		r.Warnings = append(r.Warnings, Warning{Run: r.Name(), Reason: ReasonDisturbance, Message: cli.Plain(strings.Join(parts, "; "))})
	}
}

// disturbedSpans returns the ranges of a time series that are shaded for a run.
func disturbedSpans(r Record) (spans []figure.Span) {
	for _, s := range r.Disturbance.Seconds {
		at := float64(s.At)
		if last := len(spans) - 1; last >= 0 && spans[last].To == at {
			spans[last].To++ // consecutive seconds share a span
		} else {
			spans = append(spans, figure.Span{Name: "disturbed", From: at, To: at + 1})
		}
	}
	return spans
}

// disturbanceRows returns a table for people, with the disturbance of each run whose end is known.
func disturbanceRows(records []Record) [][]string {
	rows := [][]string{{"RUN", "DISTURBANCE", "DISTURBED SECONDS", "LATE PACKETS", "DEVIANT PROBES", "WORST DEVIATION"}}
	for _, r := range records {
		if r.End.IsZero() {
			continue
		}
		var all rtt.Pair
		for _, p := range r.Network {
			all.Sent += p.Sent
			all.Deviant += p.Deviant
			all.WorstMs = max(all.WorstMs, p.WorstMs)
		}
		rows = append(rows, []string{r.Name(), fmt.Sprintf("%.1f %%", 100*r.Disturbance.Share), fmt.Sprint(len(r.Disturbance.Seconds)),
			fmt.Sprint(r.Agents.Late, "/", r.Agents.Packets), fmt.Sprint(all.Deviant, "/", all.Sent), fmt.Sprintf("%.1f ms", all.WorstMs)})
	}
	return rows
}
