package results

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// effect compares the means of a metric for two values of a parameter, with the same values of all other parameters.
type effect struct {
	parameter string
	from, to  Summary  // for the previous value of the parameter, and for the value that is compared with it
	margin    *float64 // half the width of the confidence interval of the difference; nil if a side has a single run
}

// effects compares each value of each parameter with the value before it in the experiment.
func effects(parameters []manifest.Parameter, records []Record) (all []effect) {
	key := func(metric string, values manifest.Values) string {
		return fmt.Sprintf("%s %q", metric, map[string]string(values))
	}
	summaries := Summarise(records, Mean)
	byKey := map[string]Summary{}
	for _, s := range summaries {
		byKey[key(s.Metric, s.Parameters)] = s
	}
	for _, to := range summaries {
		// The timings are compared only if the pods wrote no metrics. Summarise lists the timings last.
		hasOtherMetrics := !isTiming(summaries[0].Metric)
		if isTiming(to.Metric) && hasOtherMetrics {
			continue
		}
		for _, p := range parameters {
			i := slices.Index(p.Values, to.Parameters[p.Name])
			if i < 1 {
				continue // the first value has no value before it
			}
			before := maps.Clone(to.Parameters)
			before[p.Name] = p.Values[i-1]
			if from, ok := byKey[key(to.Metric, before)]; ok {
				all = append(all, effect{p.Name, from, to, welchMargin(from, to, alpha)})
			}
		}
	}
	return all
}

func (e effect) difference() float64 { return e.to.Mean - e.from.Mean }

// verdict calls a difference higher or lower only if its whole confidence interval is on that side of 0.
func (e effect) verdict() string {
	switch {
	case e.margin == nil:
		return "unknown"
	case e.difference() > *e.margin:
		return "higher"
	case e.difference() < -*e.margin:
		return "lower"
	}
	return "not significant"
}

// effectRows returns a table for people.
func effectRows(all []effect) [][]string {
	rows := [][]string{{"METRIC", "PARAMETERS", "COMPARED WITH", "DIFFERENCE", "95 % CONFIDENCE INTERVAL", "VERDICT"}}
	for _, e := range all {
		interval := "-"
		if e.margin != nil {
			interval = fmt.Sprintf("%.5g to %.5g", e.difference()-*e.margin, e.difference()+*e.margin)
		}
		other := manifest.Values{e.parameter: e.from.Parameters[e.parameter]}
		rows = append(rows, []string{e.to.Metric, cmp.Or(e.to.Parameters.String(), "-"), other.String(), fmt.Sprintf("%+.5g", e.difference()),
			interval, e.verdict()})
	}
	return rows
}

func effectsTable(e *manifest.Experiment, records []Record) *table {
	t := newTable("effects.csv", e, "metric", "parameter", "compared_with", "difference", "margin", "verdict")
	for _, one := range effects(e.Parameters, records) {
		t.add(one.to.Parameters, one.to.Metric, one.parameter, one.from.Parameters[one.parameter], number(one.difference()),
			optional(one.margin, 10), one.verdict())
	}
	return t
}
