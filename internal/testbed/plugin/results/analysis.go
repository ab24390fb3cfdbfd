package results

import (
	"errors"
	"io/fs"
	"maps"
	"math"
	"path"
	"slices"
	"strings"

	"gonum.org/v1/gonum/stat"

	"github.com/planetmesh/planetmesh/internal/testbed/sidecar"
)

// Statistic names a value that sums up the samples of one metric in one run, over all pods and after the warm-up.
type Statistic string

// The statistics. Percentiles are samples, by the nearest-rank method. Rates need samples with times.
const (
	Mean    Statistic = "mean"
	P50     Statistic = "p50"
	P95     Statistic = "p95"
	P99     Statistic = "p99"
	Min     Statistic = "min"
	Max     Statistic = "max"
	Count   Statistic = "count"
	Rate    Statistic = "rate"     // samples per second
	SumRate Statistic = "sum_rate" // the sum of the values per second
)

// Statistics lists all statistics, with Mean first.
var Statistics = []Statistic{Mean, P50, P95, P99, Min, Max, Count, Rate, SumRate}

const (
	cdfSteps    = 200
	seriesSteps = 120     // intervals of a time series, unless they would be shorter than a second
	untimed     = 1 << 30 // the interval of samples without a time
	timeSlack   = 3600    // seconds by which a sample may be outside its run: clocks differ, and servers run until they are collected
)

// profile is what the figures need of one metric in one run.
type profile struct {
	count     int
	quantiles []float64 // at 1/cdfSteps, 2/cdfSteps and so on up to 1
	series    []interval
	scraped   bool
}

// interval sums up the samples in a period of the timeline.
type interval struct{ from, seconds, rate, p50, p99 float64 }

// distribution holds the samples of one metric in one run.
type distribution struct {
	intervals   map[int][]float64 // the warm-up ends where interval 0 begins
	first, last float64           // the times of the samples after the warm-up
	count, sum  float64           // of the samples that count towards the rates between first and last
	timed       Metric            // the samples with a time in the window
	undisturbed []float64         // the values of those that no disturbance affects; only in a disturbed run
	early       Metric            // the samples before the window
	scraped     bool              // or measured by a Stopwatch: the number of samples says nothing about the workload
}

// podSamples sums up the samples that one pod wrote of one metric.
type podSamples struct {
	Metric
	*distribution
	// A pod's earliest samples only begin the time over which rates are measured.
	earliest, earliestCount, earliestSum float64
}

func (p *podSamples) addTimed(s sample) {
	p.timed = p.timed.Add(1, s.value)
	if s.at < p.earliest {
		p.count, p.sum = p.count+p.earliestCount, p.sum+p.earliestSum
		p.earliest, p.earliestCount, p.earliestSum = s.at, 0, 0
	}
	if s.at == p.earliest {
		p.earliestCount, p.earliestSum = p.earliestCount+1, p.earliestSum+s.value
	} else {
		p.count, p.sum = p.count+1, p.sum+s.value
	}
	p.first, p.last = min(p.first, s.at), max(p.last, s.at)
}

// analyse computes the metrics, statistics and warnings of a run from the files in its directory, and passes each
// sample to each. If the user has deleted such a file, the record keeps its results.
func (d *Directory) analyse(dir string, r *Record, each func(*Pod, sample)) (map[string]profile, error) {
	files := func(p Pod) []string {
		return slices.DeleteFunc([]string{path.Join(dir, "pods", p.Name, "outputs", sidecar.MetricsFile), path.Join(dir, "pods", p.Name, sidecar.ScrapedFile)}, func(name string) bool {
			_, err := d.root.Stat(name)
			return errors.Is(err, fs.ErrNotExist)
		})
	}
	for _, p := range r.Pods {
		if len(p.Metrics) > 0 && len(files(p)) == 0 {
			r.warn("", "pod %s: %s was deleted, so the run keeps its earlier statistics, and has no samples or figures", p.Name, sidecar.MetricsFile)
			return nil, nil
		}
	}
	r.Statistics = map[string]map[Statistic]float64{}
	r.Changed = map[string][]Statistic{}
	r.judge()
	maps.DeleteFunc(r.Metrics, func(name string, _ float64) bool { return !isTiming(name) })
	started := float64(r.Started.UnixMicro()) / 1e6
	reader := sampleReader{origin: float64(r.origin().UnixMicro()) / 1e6, earliest: started - timeSlack, latest: started + r.Metrics[Seconds] + timeSlack}
	w := d.window(r)
	width := max(1, math.Ceil(r.Metrics[Seconds]/seriesSteps))
	all, means, timed := map[string]*distribution{}, map[string]Metric{}, false
	own := make([]map[string]*podSamples, len(r.Pods))
	stopwatches := newReadings(r.Stopwatches)
	add := func(pod int, s sample, rateless bool) {
		p, index := own[pod][s.metric], untimed
		if p == nil {
			if all[s.metric] == nil {
				all[s.metric] = &distribution{intervals: map[int][]float64{}, first: math.Inf(1), last: math.Inf(-1)}
			}
			p = &podSamples{distribution: all[s.metric], earliest: math.Inf(1)}
			own[pod][s.metric] = p
		}
		if w.afterEnd(s) {
			return
		}
		stopwatches.offer(pod, r.Pods[pod].Name, s)
		p.scraped = p.scraped || rateless
		if s.timed {
			index, timed = int(math.Floor((s.at-w.from)/width)), true
		}
		p.intervals[index] = append(p.intervals[index], s.value)
		if each(&r.Pods[pod], s); w.inWarmUp(s) {
			p.early = p.early.Add(1, s.value)
			return
		}
		p.Metric = p.Add(1, s.value)
		if s.timed {
			p.addTimed(s)
		}
		if s.timed && len(r.Disturbance.Seconds) > 0 && !r.Disturbance.Affects(s.at) {
			p.undisturbed = append(p.undisturbed, s.value)
		}
	}
	for i, pod := range r.Pods {
		own[i] = map[string]*podSamples{}
		for _, name := range files(pod) {
			f, err := d.root.Open(name)
			if err != nil {
				return nil, err
			}
			scraped := path.Base(name) == sidecar.ScrapedFile
			reader.running = pod.Running
			skipped, err := reader.read(f, func(s sample) { add(i, s, scraped) })
			if err := errors.Join(err, f.Close()); err != nil {
				return nil, err
			}
			for _, message := range skipped {
				r.warn("", "pod %s: %s (skipped)", pod.Name, strings.Replace(message, sidecar.MetricsFile, path.Base(name), 1))
			}
		}
	}
	stopwatches.finish(r, func(pod int, s sample) { add(pod, s, true) })
	for i := range r.Pods {
		pod := &r.Pods[i]
		pod.Metrics = map[string]Metric{}
		for name, p := range own[i] {
			if p.Count > 0 {
				pod.Metrics[name], means[name] = p.Metric, means[name].Add(p.Count, p.Mean)
			}
		}
	}
	r.warnOfPodsWithoutSamples()
	if w.from > 0 && len(all) > 0 && !timed {
		r.warn("", "spec.warmUp has no effect, because no sample has a time; write lines NAME,NUMBER,UNIX_TIME")
	}
	profiles := map[string]profile{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		p, statistics := all[name].reduce(w.from, width, w.cutsBefore, means[name].Count)
		if profiles[name] = p; p.count == 0 {
			r.warn("", "all samples of %s are %s", name, w.explainEmpty(all[name]))
			continue
		}
		r.Metrics[name], r.Statistics[name] = means[name].Mean, statistics
		r.addRates(name, all[name], w)
		r.warnOfEarlySamples(name, all[name], w, means[name])
		r.flagChanged(name, all[name], w)
	}
	if r.Verdict == Valid || !d.judged { // the statistics of other runs do not count
		r.warnOfDisturbance()
	}
	return profiles, nil
}

// warnOfPodsWithoutSamples gives one warning for a workload in which most pods have samples and some have none.
// If only a few pods measure, as a leader does, that is the design of the workload.
func (r *Record) warnOfPodsWithoutSamples() {
	silent := map[string][]string{}
	measuring := map[string]int{}
	for _, p := range r.Pods {
		if len(p.Metrics) > 0 {
			measuring[p.Workload]++
		} else {
			silent[p.Workload] = append(silent[p.Workload], p.Name)
		}
	}
	for _, workload := range slices.Sorted(maps.Keys(silent)) {
		if pods := silent[workload]; len(pods) <= measuring[workload] && r.Failure == "" {
			r.warn("", "%d of %d pods of %s have no samples, such as %s", len(pods), len(pods)+measuring[workload], workload, pods[0])
		}
	}
}

// reduce returns the profile, and the statistics other than the mean and the rates of the count samples after the warm-up.
func (d *distribution) reduce(warmUp, width float64, cut bool, count int) (profile, map[Statistic]float64) {
	p, values := profile{count: count, scraped: d.scraped}, make([]float64, 0, count)
	for _, index := range slices.Sorted(maps.Keys(d.intervals)) {
		part := d.intervals[index]
		if index != untimed {
			slices.Sort(part)
			p.series = append(p.series, interval{warmUp + float64(index)*width, width, float64(len(part)) / width,
				stat.Quantile(0.5, stat.Empirical, part, nil), stat.Quantile(0.99, stat.Empirical, part, nil)})
		}
		if index >= 0 || !cut {
			values = append(values, part...)
		}
	}
	if count == 0 {
		return p, nil
	}
	slices.Sort(values)
	// stat.Quantile takes linear time, which is too slow for so many quantiles.
	for i := range int64(cdfSteps) {
		p.quantiles = append(p.quantiles, values[((i+1)*int64(count)-1)/cdfSteps])
	}
	quantile := func(q float64) float64 { return p.quantiles[int(q*cdfSteps+0.5)-1] }
	statistics := map[Statistic]float64{P50: quantile(0.5), P95: quantile(0.95), P99: quantile(0.99), Min: values[0], Max: values[count-1], Count: float64(count)}
	return p, statistics
}
