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

	key    string // of combination, metric and statistic
	stdErr float64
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
					s.Parameters, s.Metric, s.Statistic, s.key = runs[0].Parameters, metric, statistic, fmt.Sprintln(runs[0].Combination, metric, statistic)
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
			all, first = append(all, records[first:i+1]), i+1
		}
	}
	return all
}

func estimate(values []float64) Summary {
	s, n := Summary{Runs: len(values), Mean: values[0], Min: slices.Min(values), Max: slices.Max(values)}, float64(len(values))
	if s.Min < s.Max {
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

// Exceeds reports whether the whole confidence interval of the difference is beyond a tolerance, in percent.
func (d Difference) Exceeds(tolerance float64) bool {
	if d.Margin == nil {
		return d.Replay == nil || d.DeviationPercent > tolerance
	}
	const rounding = 1e-9
	return math.Abs(*d.Replay-d.Archive)-*d.Margin > (tolerance/100+rounding)*math.Abs(d.Archive)
}

// Compare compares the metrics that the pods wrote. Timings depend on the cluster, so they count only if there are no others.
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
	onlyTimings, now := isTiming(metricNames(a.Records)[0]), Summarise(replay, Mean, P50, P99, Rate)
	compared := slices.DeleteFunc(Summarise(a.Records, Mean, P50, P99, Rate), func(s Summary) bool { return isTiming(s.Metric) && !onlyTimings })
	for _, then := range compared {
		d := Difference{Parameters: then.Parameters, Metric: then.Metric, Statistic: then.Statistic, Archive: then.Mean, DeviationPercent: 100, Verdict: "missing"}
		if i := slices.IndexFunc(now, func(s Summary) bool { return s.key == then.key }); i >= 0 {
			d.judge(then, now[i], alpha/float64(len(compared)))
		}
		if d.Statistic == Mean {
			c.Results, c.DeviationPercent = append(c.Results, d), max(c.DeviationPercent, d.DeviationPercent)
		} else {
			c.Statistics = append(c.Statistics, d)
		}
	}
	return c
}

func (d *Difference) judge(then, now Summary, level float64) {
	if d.Replay, d.Verdict = &now.Mean, "unknown"; now.Mean == d.Archive {
		d.DeviationPercent = 0
	} else if d.Archive != 0 {
		d.DeviationPercent = min(100*math.Abs(now.Mean/d.Archive-1), maxMetricValue)
	}
	if d.Margin = welchMargin(then, now, level); d.Margin == nil {
		return
	}
	if d.Verdict = "consistent"; d.Exceeds(0) {
		d.Verdict = "differs"
	}
}

// welchMargin returns half the width of the confidence interval of the difference of two means, or nil if one is of a single run.
func welchMargin(then, now Summary, level float64) *float64 {
	if min(then.Runs, now.Runs) < 2 {
		return nil
	}
	margin := math.Hypot(then.stdErr, now.stdErr)
	if margin > 0 { // the Welch-Satterthwaite equation
		freedom := 1 / (math.Pow(then.stdErr/margin, 4)/float64(then.Runs-1) + math.Pow(now.stdErr/margin, 4)/float64(now.Runs-1))
		margin *= distuv.StudentsT{Sigma: 1, Nu: freedom}.Quantile(1 - level/2)
	}
	return &margin
}
