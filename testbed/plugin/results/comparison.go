package results

import (
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

// Outcome is the verdict of a comparison.
type Outcome string

// The outcomes.
const (
	Equivalent Outcome = "equivalent" // the difference is shown to be within the tolerance
	Different  Outcome = "different"  // the difference is shown to be beyond the tolerance
	Undecided  Outcome = "undecided"  // the runs are too few for either
)

// Comparison compares runs with those of an archive.
//
// Equivalence is shown by two one-sided Welch tests (TOST) at the level alpha. All rows must pass, so that level needs no
// correction. A single row makes the results different, so that test has Bonferroni's correction.
type Comparison struct {
	Verdict          Outcome `json:"verdict"`
	TolerancePercent float64 `json:"tolerancePercent"`
	// MoreRuns estimates how many further runs of each combination would decide. If the archive's own runs vary too much
	// for that, it needs MoreArchiveRuns too. Both are 0 if no number up to manifest.MaxRuns would do.
	MoreRuns         int          `json:"moreRuns"`
	MoreArchiveRuns  int          `json:"moreArchiveRuns"`
	DeviationPercent float64      `json:"deviationPercent"` // the largest of Results
	SamePlacement    bool         `json:"samePlacement"`    // each pod was at the same location
	SameImages       bool         `json:"sameImages"`
	OtherTCP         []string     `json:"otherTCP"`   // the settings that differ
	Results          []Difference `json:"results"`    // the means
	Statistics       []Difference `json:"statistics"` // P50, P99, and Rate or Count, if the archive has them

	runs int // the fewest runs of a combination
}

// All returns Results and Statistics.
func (c *Comparison) All() []Difference { return slices.Concat(c.Results, c.Statistics) }

// Difference compares one statistic of one metric for one combination of parameters.
type Difference struct {
	Parameters       manifest.Values `json:"parameters"`
	Metric           string          `json:"metric"`
	Statistic        Statistic       `json:"statistic"`
	Archive          float64         `json:"archive"`
	Replay           *float64        `json:"replay"`           // nil: the pods did not write it, which is Different
	DeviationPercent float64         `json:"deviationPercent"` // of Archive; 100 if that is 0 or Replay is nil
	// Margin is half the width of the 90 % confidence interval of Replay - Archive. It is nil if both sides have a single run.
	Margin  *float64 `json:"margin"`
	Verdict Outcome  `json:"verdict"`
	New     bool     `json:"new,omitempty"` // the archive lacks the metric, which is Different
}

// archived returns the archive's value, or nil if it has none.
func (d Difference) archived() *float64 {
	if d.New {
		return nil
	}
	return &d.Archive
}

// startJitter is by how many seconds the start and the end of pods can change the length of a run.
const startJitter = 1

// rows returns the statistics of the archive that are compared with those of the runs.
func (a *Archive) rows(runs []Record, archived, measured []Summary, tolerance float64) []Summary {
	onlyTimings := isTiming(metricNames(a.Records)[0]) // the timings come last
	return slices.DeleteFunc(slices.Clone(archived), func(s Summary) bool {
		i := slices.IndexFunc(runs, func(r Record) bool { return maps.Equal(r.Parameters, s.Parameters) })
		other, found := s.in(measured, s.Statistic)
		switch {
		case i < 0 || s.repeatsMean:
			return true
		case s.Statistic == Count: // a rate says the same, and so does the mean of a single sample
			_, hasRate := s.in(archived, Rate)
			return hasRate || !found || s.Max == 1 && other.Max == 1
		case isTiming(s.Metric) && !onlyTimings:
			samePlatform := runs[i].Versions.Kubernetes == a.Records[0].Versions.Kubernetes
			changed := found && math.Abs(other.Mean-s.Mean) > max(startJitter, tolerance/100*s.Mean)
			return s.Metric != Seconds || !samePlatform || !changed
		}
		return false
	})
}

// in finds a statistic of the same metric and combination among summaries.
func (s Summary) in(summaries []Summary, statistic Statistic) (Summary, bool) {
	for _, other := range summaries {
		if other.Metric == s.Metric && other.Statistic == statistic && maps.Equal(other.Parameters, s.Parameters) {
			return other, true
		}
	}
	return Summary{}, false
}

// newMetrics returns a row for each metric that the archive lacks, in the combinations that it has.
func (a *Archive) newMetrics(archived, measured []Summary) (rows []Difference) {
	for _, s := range measured {
		if s.Statistic != Mean || isTiming(s.Metric) || a.Original(s.Parameters, 1).Combination == 0 {
			continue
		}
		if _, known := s.in(archived, Mean); !known {
			rows = append(rows, Difference{
				Parameters: s.Parameters, Metric: s.Metric, Statistic: Mean, Replay: &s.Mean, DeviationPercent: 100, Verdict: Different, New: true,
			})
		}
	}
	return rows
}

// Compare compares runs with those of the archive that have the same parameters: their placement, images and TCP settings,
// and the metrics that the pods wrote. The timings depend on the cluster, so beside other metrics only a clear change of
// the length of a run counts.
// tolerance is in percent of the archive's values.
func (a *Archive) Compare(runs []Record, tolerance float64) *Comparison {
	c := &Comparison{TolerancePercent: tolerance, SamePlacement: true, SameImages: true, OtherTCP: []string{}}
	for _, r := range runs {
		if original := a.Original(r.Parameters, r.Repetition); original.Combination != 0 {
			c.SamePlacement = c.SamePlacement && slices.Equal(r.placement(), original.placement())
			c.SameImages = c.SameImages && !r.UsesHost() && slices.Equal(r.Digests(), original.Digests())
			c.OtherTCP = append(c.OtherTCP, r.otherTCP(original)...)
		}
	}
	slices.Sort(c.OtherTCP)
	c.OtherTCP = slices.Compact(c.OtherTCP)
	statistics := []Statistic{Mean, P50, P99, Rate, Count}
	stored, measured := Summarise(a.Records, statistics...), Summarise(runs, statistics...)
	compared := a.rows(runs, stored, measured, tolerance)
	test := equivalenceTest{tolerance / 100, len(compared)}
	var open [][2]Summary // the undecided rows
	for _, archived := range compared {
		d := Difference{
			Parameters: archived.Parameters, Metric: archived.Metric, Statistic: archived.Statistic,
			Archive: archived.Mean, DeviationPercent: 100, Verdict: Different,
		}
		if i := slices.IndexFunc(measured, func(s Summary) bool { return s.key == archived.key }); i >= 0 {
			d.Replay, d.DeviationPercent = &measured[i].Mean, deviationPercent(archived.Mean, measured[i].Mean)
			if d.Verdict, d.Margin = test.judge(archived, measured[i]); d.Verdict == Undecided {
				open = append(open, [2]Summary{archived, measured[i]})
			}
		}
		if d.Statistic == Mean {
			c.Results = append(c.Results, d)
			c.DeviationPercent = max(c.DeviationPercent, d.DeviationPercent)
		} else {
			c.Statistics = append(c.Statistics, d)
		}
	}
	for _, d := range a.newMetrics(stored, measured) {
		c.Results = append(c.Results, d)
		c.DeviationPercent = max(c.DeviationPercent, d.DeviationPercent)
	}
	switch {
	case slices.ContainsFunc(c.All(), func(d Difference) bool { return d.Verdict == Different }):
		c.Verdict = Different
	case len(open) > 0:
		c.Verdict, c.runs = Undecided, open[0][1].Runs
		c.MoreRuns, c.MoreArchiveRuns = test.runsToDecide(open)
	case len(compared) == 0:
		c.Verdict = Undecided
	default:
		c.Verdict = Equivalent
	}
	return c
}

func deviationPercent(from, to float64) float64 {
	switch from {
	case to:
		return 0
	case 0:
		return 100
	}
	return min(100*math.Abs(to/from-1), maxMetricValue)
}

// Sentence says what the verdict means, and what would decide an undecided comparison.
func (c *Comparison) Sentence() string {
	subject := fmt.Sprintf("the results are within %g %% of the archive's", c.TolerancePercent)
	switch {
	case c.Verdict == Equivalent:
		return "equivalent: " + subject
	case c.Verdict == Different:
		all := c.All()
		d := all[slices.IndexFunc(all, func(d Difference) bool { return d.Verdict == Different })]
		name := fmt.Sprintf("the %s of %s%s", d.Statistic, d.Metric, withParameters(d.Parameters))
		if d.New {
			return "different: " + name + " is new"
		}
		if d.Replay == nil {
			return "different: " + name + " is missing"
		}
		return fmt.Sprintf("different: %s differs from the archive by %.1f %%, which is significantly more than %g %%",
			name, d.DeviationPercent, c.TolerancePercent)
	case len(c.All()) == 0:
		return "undecided: no run that counts has the parameters of a run of the archive"
	}
	open := "undecided: the runs do not show whether " + subject
	more := fmt.Sprintf("about %d more runs would decide (--runs %d)", c.MoreRuns, c.runs+c.MoreRuns)
	if c.MoreRuns == 1 {
		more = fmt.Sprintf("one more run may decide (--runs %d)", c.runs+1)
	}
	switch {
	case c.MoreRuns == 0:
		return fmt.Sprintf("%s; even %d runs would not decide, so choose another --tolerance", open, manifest.MaxRuns)
	case c.MoreArchiveRuns > 0:
		return fmt.Sprintf("%s; %s, if the archive had %d more too", open, more, c.MoreArchiveRuns)
	}
	return open + "; " + more
}

// equivalenceTest judges the rows of one Comparison.
type equivalenceTest struct {
	tolerance float64 // a fraction of the archive's value
	rows      int
}

// judge returns the verdict of a row, and the margin on which equivalence depends.
func (t equivalenceTest) judge(archived, measured Summary) (Outcome, *float64) {
	margin := differenceMargin(archived, measured, 2*alpha) // each one-sided test has the level alpha
	if margin == nil {
		return Undecided, nil
	}
	const rounding = 1e-9 // allows for floating-point errors, which would otherwise exceed a tolerance of 0
	limit := (t.tolerance + rounding) * math.Abs(archived.Mean)
	difference := math.Abs(measured.Mean - archived.Mean)
	switch {
	case difference+*margin <= limit:
		return Equivalent, margin
	case difference-*differenceMargin(archived, measured, alpha/float64(t.rows)) > limit:
		return Different, margin
	}
	return Undecided, margin
}

// runsToDecide returns the fewest further runs that decide the open rows, if their means and variances stay as they are.
// It adds runs to the archive only if that is necessary, because a reviewer cannot do that.
func (t equivalenceTest) runsToDecide(open [][2]Summary) (runs, archiveRuns int) {
	decides := func(runs, archiveRuns int) bool {
		all := true
		for _, row := range open {
			archived, measured := row[0], row[1]
			verdict, _ := t.judge(archived.withMoreRuns(archiveRuns, measured), measured.withMoreRuns(runs, archived))
			if verdict == Different {
				return true
			}
			all = all && verdict == Equivalent
		}
		return all
	}
	for _, both := range []int{0, 1} {
		for n := 1; n+open[0][1].Runs <= manifest.MaxRuns; n += 1 + n/10 {
			if decides(n, both*n) {
				return n, both * n
			}
		}
	}
	return 0, 0
}

// withMoreRuns returns the estimate that further runs with the same variance would give.
// A single run has no variance of its own, and takes that of the other side.
func (s Summary) withMoreRuns(n int, other Summary) Summary {
	deviation := s.deviation()
	if s.Runs == 1 {
		deviation = other.deviation()
	}
	s.Runs += n
	s.stdErr = deviation / math.Sqrt(float64(s.Runs))
	return s
}

// deviation is the standard deviation of the runs.
func (s Summary) deviation() float64 { return s.stdErr * math.Sqrt(float64(s.Runs)) }

// differenceMargin is welchMargin, but also accepts a single run on one side. It then assumes equal variances (Student's t).
func differenceMargin(a, b Summary, level float64) *float64 {
	if a.Runs > b.Runs {
		a, b = b, a
	}
	if a.Runs > 1 || b.Runs == 1 {
		return welchMargin(a, b, level)
	}
	return new(tQuantile(float64(b.Runs-1), level) * math.Hypot(b.deviation(), b.stdErr))
}
