package results

import (
	"math"
	"math/rand/v2"
	"strings"
	"testing"
)

func runsWith(values ...float64) (records []Record) {
	for _, v := range values {
		records = append(records, Record{Combination: 1, Metrics: map[string]float64{"a": v}})
	}
	return records
}

func TestSimulatedComparisonsKeepTheirLevel(t *testing.T) {
	const trials, tolerance = 1000, 10
	for shift, wrong := range map[float64]Outcome{2 * tolerance: Equivalent, -2 * tolerance: Equivalent, 0: Different} {
		counts := map[Outcome]int{}
		random := rand.New(rand.NewPCG(uint64(100+shift), 2))
		for range trials {
			deviation := math.Pow(40, random.Float64()) // 1 to 40 % of the mean
			draw := func(mean float64) (values []float64) {
				for range 2 + random.IntN(4) {
					values = append(values, mean+deviation*random.NormFloat64())
				}
				return values
			}
			a := Archive{Records: runsWith(draw(100)...)}
			counts[a.Compare(runsWith(draw(100+shift)...), tolerance).Verdict]++
		}
		t.Logf("a difference of %v %%: %v", shift, counts)
		if counts[wrong] > trials/20 || counts[Undecided] > trials*3/4 {
			t.Errorf("a difference of %v %% gives %v", shift, counts)
		}
	}
}

// Both standard errors are 2/√3, so the margin is t(0.95, 4) × √(8/3) = 2.1318 × 1.6330.
func TestComparisonHasThreeVerdictsAndSaysWhatWouldDecide(t *testing.T) {
	a := Archive{Records: runsWith(98, 100, 102)}
	if c := a.Compare(runsWith(104, 106, 108), 10); c.Verdict != Equivalent || math.Abs(*c.Results[0].Margin-3.4813) > 1e-3 {
		t.Errorf("got %+v", c)
	}
	if c := a.Compare(runsWith(48, 50, 52), 10); c.Verdict != Different {
		t.Errorf("got %+v", c)
	}
	if c := a.Compare(runsWith(96, 104), 10); c.Verdict != Undecided || c.MoreRuns != 1 || c.MoreArchiveRuns != 0 {
		t.Errorf("got %+v", c)
	}
	if c := a.Compare(runsWith(98, 100, 102), 2); c.Verdict != Undecided || c.MoreArchiveRuns == 0 {
		t.Errorf("got %+v", c)
	}
	single := Archive{Records: runsWith(100)}
	if c := single.Compare(runsWith(100), 10); c.Verdict != Undecided || c.MoreRuns != 1 {
		t.Errorf("got %+v", c)
	}
	if c := single.Compare(runsWith(99, 100, 101), 10); c.Verdict != Equivalent {
		t.Errorf("got %+v", c)
	}
}

func TestComparisonSeesCountsLengthsAndNewMetrics(t *testing.T) {
	runs := func(count, seconds float64, more ...string) []Record {
		r := Record{Combination: 1, Metrics: map[string]float64{"a": 100, Seconds: seconds}}
		r.Statistics = map[string]map[Statistic]float64{"a": {Count: count}}
		for _, metric := range more {
			r.Metrics[metric] = 50
		}
		return []Record{r, r}
	}
	a := Archive{Records: runs(100, 0.3)}
	for want, records := range map[string][]Record{
		"equivalent":                             runs(100, 0.6),
		"different: the count of a differs":      runs(50, 0.3),
		"different: the mean of seconds differs": runs(100, 2.1),
		"different: the mean of failures is new": runs(100, 0.3, "failures"),
	} {
		if got := a.Compare(records, 10).Sentence(); !strings.HasPrefix(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
