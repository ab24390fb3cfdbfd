package results

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"gonum.org/v1/gonum/stat"

	"github.com/planetmesh/planetmesh/testbed/plugin/figure"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// figures returns the figures of a metric by their file names: the means of the combinations, one figure with all CDFs,
// and time series for each combination. A figure has no more combinations or runs than there are colours.
func (r *report) figures(metric string) map[string]figure.Figure {
	all := map[string]figure.Figure{}
	combinations := byCombination(r.Records)
	if len(combinations) > 1 {
		all[metric+"-mean"] = r.chart(metric)
	}
	cdfs := figure.Figure{Title: "CDF of " + metric, X: figure.Axis{Label: r.label(metric), Log: true},
		Y: figure.Axis{Label: "Fraction of samples"}}
	for i, runs := range combinations[:min(len(combinations), figure.Colours)] {
		// spec.plot.predictions can name a second metric, whose samples predict this metric. Its CDF is dashed, in the same colour.
		if model := r.experiment.Plot.Predictions[metric]; model != "" {
			predicted := r.cdf(model, runs)
			predicted.Name = strings.TrimSpace(runs[0].Parameters.String() + " predicted")
			predicted.Colour, predicted.Dashed = i, true
			cdfs.Lines = append(cdfs.Lines, predicted)
		}
		l := r.cdf(metric, runs)
		l.Name, l.Colour = runs[0].Parameters.String(), i
		cdfs.Lines = append(cdfs.Lines, l)
		if len(l.XYs) > 0 {
			all[metric+"-cdf"] = cdfs
		}
		if !slices.ContainsFunc(runs, func(run Record) bool { return run.Statistics[metric][Count] != 1 }) {
			continue // a single sample has no percentiles over time
		}
		if values, rates := r.timeSeries(metric, runs[:min(len(runs), figure.Colours)]); len(values.Lines) > 0 {
			name := fmt.Sprintf("%s-time-%03d", metric, i+1)
			all[name] = values
			if len(rates.Lines) > 0 {
				all[name+"-rate"] = rates
			}
		}
	}
	return all
}

// cdf draws the cumulative distribution of the samples of all runs together, as a staircase.
// Only the quantiles of each run are kept in memory, so cdf merges those, weighted by the run's number of samples.
func (r *report) cdf(metric string, runs []Record) (l figure.Line) {
	var values, weights []float64
	for _, run := range runs {
		p := r.profiles[run.Name()][metric]
		for _, value := range p.quantiles {
			values, weights = append(values, value), append(weights, float64(p.count))
		}
	}
	stat.SortWeighted(values, weights)
	for step := 0.0; step < cdfSteps && len(values) > 0; step++ {
		value := stat.Quantile((step+1)/cdfSteps, stat.Empirical, values, weights)
		l.Add(value, step/cdfSteps)
		l.Add(value, (step+1)/cdfSteps)
	}
	return l
}

// timeSeries returns two figures with lines for each run: the p50 and p99 of a metric over time, and the rate of its samples.
// Both figures shade the warm-up, the events and the disturbed seconds.
func (r *report) timeSeries(metric string, runs []Record) (values, rates figure.Figure) {
	values = figure.Figure{X: figure.Axis{Label: "Time on the timeline (s)"}, Y: figure.Axis{Label: r.label(metric)}}
	if r.warmUp > 0 {
		// Samples can precede time 0 by about timeSlack, and the warm-up covers them too.
		values.Spans = []figure.Span{{Name: "warm-up", From: -timeSlack, To: r.warmUp.Seconds()}}
	}
	for i, run := range runs {
		series, name := r.profiles[run.Name()][metric].series, fmt.Sprint("run ", run.Repetition)
		p50 := figure.Line{Name: name, Colour: i}
		p99 := figure.Line{Colour: i, Dashed: true}
		for k, in := range series {
			p50.Add(in.from+in.seconds/2, in.p50)
			p99.Add(in.from+in.seconds/2, in.p99)
			gap := k+1 < len(series) && series[k+1].from > in.from+1.5*in.seconds
			if gap || k+1 == len(series) { // the lines end here, and do not cross intervals without samples
				values.Lines = append(values.Lines, p99, p50)
				p50.XYs, p99.XYs = nil, nil
			}
		}
		w := r.window(&run)
		values.X.End = max(values.X.End, w.to)
		if len(series) > 0 && !r.profiles[run.Name()][metric].scraped {
			rates.Lines = append(rates.Lines, figure.Line{Name: name, Colour: i, XYs: rateLine(series, w).XYs})
		}
		for _, e := range run.Events {
			s := figure.Span{Name: strings.TrimSpace(e.Kind + " " + e.Subject), From: e.AtSeconds, To: e.AtSeconds + e.ForSeconds}
			// With more events than colours, events of one kind share a name and so a colour, and show only their start.
			// Partitions keep their names and durations.
			if len(run.Events) > figure.Colours && e.Kind != "partition" {
				s.Name, s.To = e.Kind, s.From
			}
			// A Planet that replays a measured network has thousands of changes, so the number of events without a duration is limited.
			fits := len(values.Spans) < maxRows || s.To > s.From
			if fits && !slices.Contains(values.Spans, s) {
				values.Spans = append(values.Spans, s)
			}
		}
	}
	for _, run := range runs { // last, so that no event covers them
		values.Spans = append(values.Spans, disturbedSpans(run)...)
	}
	title := strings.TrimSpace(metric + " " + runs[0].Parameters.String())
	values.Title = title + ": p50, and p99 dashed"
	return values, figure.Figure{
		Title: title + ": rate", X: values.X, Y: figure.Axis{Label: "Samples per second"},
		Lines: rates.Lines, Spans: values.Spans,
	}
}

// rateLine draws the rate in each interval, which is 0 in the intervals of the window that have no sample.
func rateLine(series []interval, w window) (l figure.Line) {
	width := series[0].seconds
	// idle draws a rate of 0 between two times, if a whole interval lies between them.
	idle := func(from, to float64) {
		if to-from > 0.99*width {
			l.Add(from+width/2, 0)
			l.Add(to-width/2, 0)
		}
	}
	if w.to > 0 { // the end of the window is known
		idle(w.from, series[0].from)
	}
	for k, in := range series {
		// The first and the last interval would show too low a rate if they reach beyond the window, because samples
		// then fill only a part of them. They are left out in that case, unless the series has no inner interval to draw.
		isInner := k > 0 && k+1 < len(series)
		isInWindow := in.from >= w.from && in.from+width <= w.to
		if isInner || isInWindow || len(series) < 3 {
			l.Add(in.from+width/2, in.rate)
		}
		next := w.to
		if k+1 < len(series) {
			next = series[k+1].from
		}
		idle(in.from+width, next)
	}
	return l
}

// chart draws the mean of a metric over one parameter, with a line for each combination of the other parameters.
// The error bars show the confidence intervals. In a comparison, the lines of the archive are dashed.
func (r *report) chart(metric string) figure.Figure {
	x := r.xParameter()
	positions, across := r.axis(x)
	f := figure.Figure{Title: r.experiment.Name + ": mean and 95 % CI of " + metric,
		X: across, Y: figure.Axis{Label: r.label(metric)}}
	// add draws the lines for some runs, and ends the names of those lines with suffix.
	add := func(records []Record, suffix string) {
		summaries := slices.DeleteFunc(Summarise(records, Mean), func(s Summary) bool {
			return s.Metric != metric || !slices.Contains(x.Values, s.Parameters[x.Name])
		})
		lines := map[string]int{} // the index in f.Lines, by name
		slices.SortStableFunc(summaries, func(a, b Summary) int {
			return cmp.Compare(positions[a.Parameters[x.Name]], positions[b.Parameters[x.Name]])
		})
		for _, s := range summaries {
			others := maps.Clone(s.Parameters)
			delete(others, x.Name)
			name := strings.TrimSpace(others.String() + " " + suffix)
			if _, ok := lines[name]; !ok {
				lines[name] = len(f.Lines)
				f.Lines = append(f.Lines, figure.Line{Name: name, Colour: len(lines) - 1, Dashed: suffix == "archive", Markers: true})
			}
			l := &f.Lines[lines[name]]
			var bar struct{ Low, High float64 }
			if s.Margin != nil {
				bar.Low, bar.High = *s.Margin, *s.Margin
			}
			l.Add(positions[s.Parameters[x.Name]], s.Mean)
			l.YErrors = append(l.YErrors, bar)
		}
	}
	if r.original == nil {
		add(r.Records, "")
	} else {
		add(r.Records, "replay")
		add(r.original.Records, "archive")
	}
	return f
}

// xParameter returns the parameter on the x axis of a chart: that of spec.plot.x, or else the first with several values.
// If there is none, the result is a parameter without a name and with a single empty value.
func (r *report) xParameter() manifest.Parameter {
	wanted := r.experiment.Plot.X
	for _, p := range r.experiment.Parameters {
		isDefault := wanted == "" && len(p.Values) > 1
		if p.Name == wanted || isDefault {
			return p
		}
	}
	return manifest.Parameter{Values: []string{""}}
}
