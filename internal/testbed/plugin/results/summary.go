package results

import (
	"math"
	"slices"

	"github.com/planetmesh/planetmesh/internal/testbed/plugin/manifest"
)

// Summary is one metric over the runs of one combination of parameters.
type Summary struct {
	Parameters manifest.Values `json:"parameters"`
	Metric     string          `json:"metric"`
	Runs       int             `json:"runs"`
	Mean       float64         `json:"mean"`
	Min        float64         `json:"min"`
	Max        float64         `json:"max"`

	combination int
}

// Summarise sums up records that are sorted by combination.
func Summarise(records []Record) (all []Summary) {
	for _, metric := range metricNames(records) {
		for _, r := range records {
			value, ok := r.Metrics[metric]
			if !ok {
				continue
			}
			if n := len(all); n == 0 || all[n-1].Metric != metric || all[n-1].combination != r.Combination {
				all = append(all, Summary{Parameters: r.Parameters, Metric: metric, Min: value, Max: value, combination: r.Combination})
			}
			s := &all[len(all)-1]
			s.Runs, s.Mean, s.Min, s.Max = s.Runs+1, Metric{s.Runs, s.Mean}.Add(1, value).Mean, min(s.Min, value), max(s.Max, value)
		}
	}
	return all
}

// Comparison compares a replay with its archive.
type Comparison struct {
	DeviationPercent float64      `json:"deviationPercent"` // the largest of Results
	SamePlacement    bool         `json:"samePlacement"`    // each pod was at the same location
	SameImages       bool         `json:"sameImages"`
	Results          []Difference `json:"results"`
}

// Difference compares the means of one metric for one combination of parameters.
type Difference struct {
	Parameters       manifest.Values `json:"parameters"`
	Metric           string          `json:"metric"`
	Archive          float64         `json:"archive"`
	Replay           *float64        `json:"replay"`           // nil: the replay's pods did not write it
	DeviationPercent float64         `json:"deviationPercent"` // of Archive; 100 if that is 0 or Replay is nil
}

// Compare compares the metrics that the pods wrote. Timings depend on the cluster, so they count only if there are no others.
func (a *Archive) Compare(replay []Record) *Comparison {
	c := &Comparison{SamePlacement: true, SameImages: true}
	for _, r := range replay {
		original := a.Original(r.Combination, r.Repetition)
		c.SamePlacement = c.SamePlacement && slices.Equal(r.placement(), original.placement())
		c.SameImages = c.SameImages && slices.Equal(r.Digests(), original.Digests())
	}
	onlyTimings, now := isTiming(metricNames(a.Records)[0]), Summarise(replay)
	for _, then := range Summarise(a.Records) {
		if isTiming(then.Metric) && !onlyTimings {
			continue
		}
		d := Difference{Parameters: then.Parameters, Metric: then.Metric, Archive: then.Mean, DeviationPercent: 100}
		if i := slices.IndexFunc(now, func(s Summary) bool { return s.Metric == then.Metric && s.combination == then.combination }); i >= 0 {
			if d.Replay = &now[i].Mean; *d.Replay == d.Archive {
				d.DeviationPercent = 0
			} else if d.Archive != 0 {
				d.DeviationPercent = min(100*math.Abs(*d.Replay/d.Archive-1), maxMetricValue)
			}
		}
		c.Results, c.DeviationPercent = append(c.Results, d), max(c.DeviationPercent, d.DeviationPercent)
	}
	return c
}
