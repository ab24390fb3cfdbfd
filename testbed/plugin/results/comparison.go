package results

import (
	"math"
	"slices"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// Comparison compares a replay with its archive. Results vary between runs, so equal means are not expected.
// A statistic differs only if the confidence interval of the difference between both sides does not include 0.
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
	Verdict string   `json:"verdict"` // "consistent" or "differs"; "missing" without Replay, and otherwise "unknown" without Margin
}

// Exceeds reports whether the whole confidence interval of the difference is beyond a tolerance, in percent of Archive.
// Without an interval, Exceeds reports whether the deviation is beyond the tolerance, or the replay lacks the metric.
func (d Difference) Exceeds(tolerance float64) bool {
	if d.Margin == nil {
		return d.Replay == nil || d.DeviationPercent > tolerance
	}
	const rounding = 1e-9 // allows for floating-point errors, which would otherwise exceed a margin and a tolerance of 0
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
	compared := slices.DeleteFunc(Summarise(a.Records, Mean, P50, P99, Rate),
		func(s Summary) bool { return isTiming(s.Metric) && !onlyTimings })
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
	case d.Exceeds(0): // the interval does not include 0
		d.Verdict = "differs"
	default:
		d.Verdict = "consistent"
	}
}
