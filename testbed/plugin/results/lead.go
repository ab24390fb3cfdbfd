package results

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// chosenMetric returns the metric of spec.plot.y, or else the first metric.
func (r *report) chosenMetric() string { return cmp.Or(r.experiment.Plot.Y, metricNames(r.Records)[0]) }

// withParameters returns a clause such as " with pods=4", or "" if there are no parameters.
func withParameters(v manifest.Values) string {
	if len(v) == 0 {
		return ""
	}
	return " with " + v.String()
}

// result says in a sentence what the chosen figure shows. Of a sweep, it names the lowest and the highest mean.
func (r *report) result() string {
	metric := r.chosenMetric()
	means := slices.DeleteFunc(Summarise(r.Records, Mean), func(s Summary) bool { return s.Metric != metric })
	if len(means) == 0 {
		return "There is no result, because no run that counts has a sample of " + metric + "."
	}
	slices.SortStableFunc(means, func(a, b Summary) int { return cmp.Compare(a.Mean, b.Mean) })
	describe := func(s Summary) string {
		if s.Margin == nil {
			return s.marked() + withParameters(s.Parameters)
		}
		return fmt.Sprintf("%s ± %.3g%s", s.marked(), *s.Margin, withParameters(s.Parameters))
	}
	value := "is " + describe(means[0])
	if len(means) > 1 {
		value = "ranges from " + describe(means[0]) + " to " + describe(means[len(means)-1])
	}
	interval := "95 % confidence interval over the runs"
	if slices.ContainsFunc(means, func(s Summary) bool { return s.Margin == nil }) {
		interval = "a single run has no confidence interval"
	}
	return fmt.Sprintf("The mean of %s %s (%s).", r.label(metric), value, interval)
}

// emulation says whether the network is emulated, and where its delays come from.
func (r *report) emulation() string {
	run, err := r.experiment.Render(manifest.Input{ID: "id", Image: "image", Values: r.All()[0].Parameters, Repetition: 1})
	if err != nil {
		return "The experiment file describes the network."
	}
	if run.Planet == nil {
		return "The experiment has no Planet, so the pods had the real network of their machines."
	}
	spec := run.Planet.Spec
	var sources []string
	if spec.Stretch != 0 {
		sources = append(sources, fmt.Sprintf("the great-circle distances between the sites, times %g, at the speed of light in fibre",
			spec.Stretch))
	}
	if r.experiment.Files[planetFile] != nil {
		sources = append(sources, "the planet file "+planetFile)
	}
	if len(run.Written.Links) > 0 || len(sources) == 0 {
		sources = append(sources, "the links in "+experimentFile)
	}
	text := "The network is emulated. Its delays come from " + strings.Join(sources, ", and from ") + "."
	if spec.Note != "" {
		text += fmt.Sprintf(" The Planet's note says: “%.500s”", spec.Note)
	}
	return text
}
