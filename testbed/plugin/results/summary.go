package results

import (
	"fmt"
	"math"
	"slices"

	"gonum.org/v1/gonum/stat"
	"gonum.org/v1/gonum/stat/distuv"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// alpha is the significance level: confidence intervals have a level of 95 %.
const alpha = 0.05

// Summary is one statistic of one metric over the runs of one combination of parameters.
type Summary struct {
	Parameters manifest.Values `json:"parameters"`
	Metric     string          `json:"metric"`
	Statistic  Statistic       `json:"statistic"`
	Runs       int             `json:"runs"`
	Mean       float64         `json:"mean"`
	Min        float64         `json:"min"`
	Max        float64         `json:"max"`
	// Margin is half the width of the 95 % confidence interval of Mean, by Student's t. It is nil for a single run.
	// Runs are the unit, because the samples of one run are not independent.
	Margin    *float64 `json:"margin"`
	Disturbed bool     `json:"disturbed,omitempty"` // the disturbance may have changed the statistic of a run

	repeatsMean bool    // the statistic is a percentile or an extreme, and no run has more than one sample
	key         string  // identifies the combination, the metric and the statistic
	stdErr      float64 // the standard error of Mean
}

// Summarise sums up records that are sorted by combination. The order is by metric, combination and statistic.
func Summarise(records []Record, statistics ...Statistic) (all []Summary) {
	combinations := byCombination(records)
	for _, metric := range metricNames(records) {
		for _, runs := range combinations {
			for _, statistic := range statistics {
				var values []float64
				for _, r := range runs {
					if value, ok := r.value(metric, statistic); ok {
						values = append(values, value)
					}
				}
				if len(values) > 0 {
					s := estimate(values)
					s.Parameters, s.Metric, s.Statistic = runs[0].Parameters, metric, statistic
					s.key = fmt.Sprintf("%q %s %s", map[string]string(s.Parameters), metric, statistic)
					s.repeatsMean = slices.Contains([]Statistic{P50, P95, P99, Min, Max}, statistic) &&
						!slices.ContainsFunc(runs, func(r Record) bool { return r.Statistics[metric][Count] > 1 })
					s.Disturbed = slices.ContainsFunc(runs, func(r Record) bool { return slices.Contains(r.Changed[metric], statistic) })
					all = append(all, s)
				}
			}
		}
	}
	return all
}

// byCombination splits records that are sorted by combination.
func byCombination(records []Record) (all [][]Record) {
	first := 0
	for i, r := range records {
		if i+1 == len(records) || records[i+1].Combination != r.Combination {
			all = append(all, records[first:i+1])
			first = i + 1
		}
	}
	return all
}

// estimate returns a Summary with only the numbers, from one value for each run. values must not be empty.
func estimate(values []float64) Summary {
	s := Summary{Runs: len(values), Mean: values[0], Min: slices.Min(values), Max: slices.Max(values)}
	n := float64(len(values))
	if s.Min < s.Max { // otherwise all values equal the mean, and the standard error is 0
		mean, variance := stat.MeanVariance(values, nil)
		s.Mean, s.stdErr = mean, math.Sqrt(max(0, variance)/n)
	}
	if s.Runs > 1 {
		s.Margin = new(tQuantile(n-1, alpha) * s.stdErr)
	}
	return s
}

// welchMargin returns half the width of the confidence interval of the difference of two means, at a significance level.
// It returns nil if either mean comes from a single run.
func welchMargin(a, b Summary, level float64) *float64 {
	if min(a.Runs, b.Runs) < 2 {
		return nil
	}
	margin := math.Hypot(a.stdErr, b.stdErr)
	if margin > 0 { // the Welch-Satterthwaite equation gives the degrees of freedom
		freedom := 1 / (math.Pow(a.stdErr/margin, 4)/float64(a.Runs-1) + math.Pow(b.stdErr/margin, 4)/float64(b.Runs-1))
		margin *= tQuantile(freedom, level)
	}
	return &margin
}

// tQuantile returns the factor of a two-sided confidence interval by Student's t, at a significance level.
func tQuantile(freedom, level float64) float64 {
	return distuv.StudentsT{Sigma: 1, Nu: freedom}.Quantile(1 - level/2)
}
