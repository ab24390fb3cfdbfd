package results

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// window is the time from the end of the warm-up to the end of a run, in seconds on the timeline.
type window struct {
	from, to float64 // to is 0 if the end is unknown
	// cutsBefore says that samples before from do not count. It is false only in version v1alpha1 without a warm-up.
	// cutsAfter says that samples after to do not count. It is false up to version v1alpha2, and if the end is unknown.
	cutsBefore, cutsAfter bool
}

func (d *Directory) window(r *Record) window {
	w := window{from: d.warmUp.Seconds(), cutsBefore: d.warmUp > 0 || d.rules.Judged}
	if !r.End.IsZero() {
		w.to = r.End.Sub(r.origin()).Round(time.Microsecond).Seconds()
		w.cutsAfter = d.rules.WholeRunRates
	}
	return w
}

// origin is time 0 of the timeline. A record without Start falls back to the Planet's start, and then to the creation of the workloads.
func (r Record) origin() time.Time {
	if r.Planet != nil {
		return cmp.Or(r.Start, r.Planet.StartTime, r.Started)
	}
	return cmp.Or(r.Start, r.Started)
}

func (w window) seconds() float64 { return w.to - w.from }

func (w window) inWarmUp(s sample) bool { return s.timed && w.cutsBefore && s.at < w.from }

func (w window) afterEnd(s sample) bool { return s.timed && w.cutsAfter && s.at > w.to }

// explainEmpty says where the samples of a metric are if the window has none, and what the user can change.
func (w window) explainEmpty(d *distribution) string {
	const barrier = `make the program wait with "/planet-run/planet-agent barrier ` + sidecar.StartBarrier + `"`
	switch {
	case d.early.Count == 0:
		return "from after the end of the run; write them earlier, or lengthen the run"
	case w.from == 0:
		return "from before the start of the timeline; " + barrier
	}
	return "in the warm-up or before it; unless the system has halted, shorten spec.warmUp, or " + barrier
}

// addRates adds the rates of a metric to its statistics. Since version v1alpha3, the rates cover the whole window.
// A scraped metric then has no rates, because they would only count the scrapes.
// Up to version v1alpha2, and if the end of the run is unknown, the rates cover the time from the first to the last sample.
// A warning says where that is misleading.
func (r *Record) addRates(metric string, d *distribution, w window) {
	const misleading = 0.8 // a rate is misleading if its samples span less than this share of the window
	statistics := r.Statistics[metric]
	if w.cutsAfter {
		if d.timed.Count > 0 && !d.scraped && w.seconds() > 0 {
			statistics[Rate] = float64(d.timed.Count) / w.seconds()
			statistics[SumRate] = statistics[Rate] * d.timed.Mean
		}
		return
	}
	if d.count == 0 {
		return
	}
	span := d.last - d.first
	statistics[Rate] = d.count / span
	statistics[SumRate] = d.sum / span
	if d.scraped {
		r.warn("", "the rate of a scraped metric counts the scrapes; with apiVersion %s, such a metric has no rate", manifest.APIVersion)
	} else if span < misleading*w.seconds() {
		r.warn("", "the rate of %s covers only the %.0f s between its first and last sample; with apiVersion %s, it covers all %.0f s of the run", metric, span, manifest.APIVersion, w.seconds())
	}
}

// addZeroRates gives a rate of 0 to each run that has no samples of a metric, if another run has a rate for that metric.
// Otherwise the mean throughput would leave out exactly the runs in which the system under test halted earliest.
func addZeroRates(runs []Record) {
	for _, metric := range metricNames(runs) {
		if !slices.ContainsFunc(runs, func(r Record) bool { return r.Statistics[metric][Rate] > 0 }) {
			continue
		}
		for _, r := range runs {
			if r.Statistics != nil && r.Statistics[metric] == nil {
				r.Statistics[metric] = map[Statistic]float64{Count: 0, Rate: 0, SumRate: 0}
			}
		}
	}
}

// warnOfEarlySamples warns if samples from before time 0, which do not count, would change the mean of a metric.
// counted sums up the samples that count. A user who has set a warm-up expects early samples, and gets no warning.
func (r *Record) warnOfEarlySamples(metric string, d *distribution, w window, counted Metric) {
	if w.from > 0 || d.scraped {
		return
	}
	all := counted.Add(d.early.Count, d.early.Mean)
	if math.Abs(all.Mean-counted.Mean) > changeTolerance*math.Abs(counted.Mean) {
		r.warn("", "%d of %d samples of %s are before the timeline and do not count; with them, the mean would be %.5g; let the program first run %s barrier %s",
			d.early.Count, all.Count, metric, all.Mean, sidecar.RunProgram, sidecar.StartBarrier)
	}
}
