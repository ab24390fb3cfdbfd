package results

import (
	"fmt"
	"math"
	"slices"

	"gonum.org/v1/gonum/stat"
	"gonum.org/v1/gonum/stat/distuv"

	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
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

	key    string  // identifies the combination, the metric and the statistic
	stdErr float64 // the standard error of Mean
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
					s.key = fmt.Sprintln(runs[0].Combination, metric, statistic)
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
		s.Margin = new(distuv.StudentsT{Sigma: 1, Nu: n - 1}.Quantile(1-alpha/2) * s.stdErr)
	}
	return s
}

// Comparison compares a replay with its archive.
type Comparison struct {
	DeviationPercent float64      `json:"deviationPercent"` // the largest of Results
	SamePlacement    bool         `json:"samePlacement"`    // each pod was at the same location
	SameImages       bool         `json:"sameImages"`
	OtherTCP         []string     `json:"otherTCP"`   // the settings that differ
	Results          []Difference `json:"results"`    // the means
	Statistics       []Difference `json:"statistics"` // P50, P99 and Rate, if the archive has them
}

// All returns Results and Statistics.
func (c *Comparison) All() []Difference { return slices.Concat(c.Results, c.Statistics) }

// Difference compares one statistic of one metric for one combination of parameters.
type Difference struct {
	Parameters       manifest.Values `json:"parameters"`
	Metric           string          `json:"metric"`
	Statistic        Statistic       `json:"statistic"`
	Archive          float64         `json:"archive"`
	Replay           *float64        `json:"replay"`           // nil: the replay's pods did not write it
	DeviationPercent float64         `json:"deviationPercent"` // of Archive; 100 if that is 0 or Replay is nil
	// Margin is half the width of the confidence interval of Replay - Archive, by Welch's t. With Bonferroni's
	// correction, all intervals of a Comparison together have a level of 95 %. It is nil if a side has a single run.
	Margin  *float64 `json:"margin"`
	Verdict string   `json:"verdict"` // consistent or differs; without a Margin, missing or unknown
}

// Exceeds reports whether the whole confidence interval of the difference is beyond a tolerance, in percent of Archive.
// Without an interval, Exceeds reports whether the deviation is beyond the tolerance, or the replay lacks the metric.
func (d Difference) Exceeds(tolerance float64) bool {
	if d.Margin == nil {
		return d.Replay == nil || d.DeviationPercent > tolerance
	}
	const rounding = 1e-9
	return math.Abs(*d.Replay-d.Archive)-*d.Margin > (tolerance/100+rounding)*math.Abs(d.Archive)
}

// Compare compares the runs of a replay with those of the archive: their placement, images and TCP settings, and the metrics
// that the pods wrote. The timings depend on the cluster, so they count only if there are no other metrics.
func (a *Archive) Compare(replay []Record) *Comparison {
	c := &Comparison{SamePlacement: true, SameImages: true, OtherTCP: []string{}}
	for _, r := range replay {
		original := a.Original(r.Combination, r.Repetition)
		c.SamePlacement = c.SamePlacement && slices.Equal(r.placement(), original.placement())
		c.SameImages = c.SameImages && !r.UsesHost() && slices.Equal(r.Digests(), original.Digests())
		c.OtherTCP = append(c.OtherTCP, r.otherTCP(original)...)
	}
	slices.Sort(c.OtherTCP)
	c.OtherTCP = slices.Compact(c.OtherTCP)
	onlyTimings := isTiming(metricNames(a.Records)[0]) // the timings come last
	replayed := Summarise(replay, Mean, P50, P99, Rate)
	compared := slices.DeleteFunc(Summarise(a.Records, Mean, P50, P99, Rate), func(s Summary) bool { return isTiming(s.Metric) && !onlyTimings })
	for _, archived := range compared {
		d := Difference{
			Parameters: archived.Parameters, Metric: archived.Metric, Statistic: archived.Statistic,
			Archive: archived.Mean, DeviationPercent: 100, Verdict: "missing",
		}
		if i := slices.IndexFunc(replayed, func(s Summary) bool { return s.key == archived.key }); i >= 0 {
			d.judge(archived, replayed[i], alpha/float64(len(compared))) // Bonferroni's correction
		}
		if d.Statistic == Mean {
			c.Results = append(c.Results, d)
			c.DeviationPercent = max(c.DeviationPercent, d.DeviationPercent)
		} else {
			c.Statistics = append(c.Statistics, d)
		}
	}
	return c
}

// judge completes a Difference for which the replay has a result. level is the significance level of this comparison.
func (d *Difference) judge(archived, replayed Summary, level float64) {
	d.Replay = &replayed.Mean
	if replayed.Mean == d.Archive {
		d.DeviationPercent = 0
	} else if d.Archive != 0 {
		d.DeviationPercent = min(100*math.Abs(replayed.Mean/d.Archive-1), maxMetricValue)
	}
	d.Margin = welchMargin(archived, replayed, level)
	switch {
	case d.Margin == nil:
		d.Verdict = "unknown"
	case d.Exceeds(0):
		d.Verdict = "differs"
	default:
		d.Verdict = "consistent"
	}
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
		margin *= distuv.StudentsT{Sigma: 1, Nu: freedom}.Quantile(1 - level/2)
	}
	return &margin
}
