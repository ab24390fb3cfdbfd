package results

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math"
	"path"
	"slices"
	"strings"

	"gonum.org/v1/gonum/stat"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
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
	cdfSteps    = 200     // quantiles in a profile, from which the figures draw a cumulative distribution function (CDF)
	seriesSteps = 120     // intervals of a time series, unless they would be shorter than a second
	untimed     = 1 << 30 // the key of distribution.intervals for the samples without a time
	timeSlack   = 3600    // seconds by which a sample may be outside its run: clocks differ, and servers run until they are collected
)

// profile is what the figures need of one metric in one run.
type profile struct {
	count     int        // the samples that count towards the statistics
	quantiles []float64  // at 1/cdfSteps, 2/cdfSteps and so on up to 1
	series    []interval // only the intervals that have samples
	scraped   bool       // a copy of distribution.scraped
}

// interval sums up the samples in a period of the timeline.
type interval struct{ from, seconds, rate, p50, p99 float64 }

// distribution holds the samples of one metric in one run, from all pods.
//
// It has the inputs for two kinds of rates. Since v1alpha3, a rate is the number of timed samples over the length of the
// window. Earlier versions, and runs whose end is unknown, divide count by the time between first and last.
type distribution struct {
	// intervals has the values by the index of their interval in the time series.
	// Interval 0 begins where the warm-up ends, so earlier samples have negative indexes.
	intervals   map[int][]float64
	first, last float64   // the times of the first and the last sample after the warm-up
	count, sum  float64   // the number and the sum of the samples that count towards the rates between first and last
	timed       Metric    // the samples with a time in the window
	undisturbed []float64 // the values of those timed samples that no disturbance affects; only in a disturbed run
	early       Metric    // the samples before the window
	scraped     bool      // the metric is scraped or comes from a Stopwatch, so its number of samples says nothing about the workload
}

// podSamples sums up the samples that one pod wrote of one metric.
type podSamples struct {
	Metric        // the pod's samples that count towards the statistics
	*distribution // shared with the other pods
	// earliest is the time of the pod's earliest samples, and the other two fields are their number and their sum.
	// Those samples only begin the time over which rates are measured, and so are not in distribution.count and sum.
	// For example, samples at 0 s, 1 s and 2 s give a rate of two samples in two seconds.
	earliest, earliestCount, earliestSum float64
}

// addTimed adds a sample with a time in the window to the sums from which addRates computes the rates.
func (p *podSamples) addTimed(s sample) {
	p.timed = p.timed.Add(1, s.value)
	if s.at < p.earliest { // the samples that were the earliest so far count after all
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

// analyse computes the metrics, statistics, verdict and warnings of a run from the files in its directory dir, and stores
// them in r. It calls each for every sample up to the end of the run, and returns the profile of each metric.
// If the user has deleted a pod's files of samples, the record keeps its earlier results, and there are no profiles.
func (d *Directory) analyse(dir string, r *Record, each func(*Pod, sample)) (map[string]profile, error) {
	for _, p := range r.Pods {
		if len(p.Metrics) > 0 && len(d.sampleFiles(dir, p)) == 0 {
			r.warn("", "pod %s: %s was deleted, so the run keeps its earlier statistics, and has no samples or figures", p.Name, sidecar.MetricsFile)
			return nil, nil
		}
	}
	r.Statistics = map[string]map[Statistic]float64{}
	r.Changed = map[string][]Statistic{}
	r.judge()
	// The means of an earlier analysis are computed again. The timings come from the runner, and must stay.
	maps.DeleteFunc(r.Metrics, func(name string, _ float64) bool { return !isTiming(name) })
	a := &analysis{
		record: r, window: d.window(r), each: each,
		width:       max(1, math.Ceil(r.Metrics[Seconds]/seriesSteps)),
		byMetric:    map[string]*distribution{},
		byPod:       make([]map[string]*podSamples, len(r.Pods)),
		stopwatches: newReadings(r.Stopwatches),
	}
	if err := d.readSamples(dir, a); err != nil {
		return nil, err
	}
	r.sortWarnings()
	// The time that each Stopwatch has measured becomes a sample, and is treated like a scraped sample.
	const scraped = true
	a.stopwatches.finish(r, func(pod int, s sample) { a.add(pod, s, scraped) })
	profiles := a.finish()
	if r.Verdict == Valid || !d.rules.Judged { // otherwise the run is rejected, and its statistics do not matter
		r.warnOfDisturbance()
	}
	return profiles, nil
}

// analysis is the state of one call of analyse.
type analysis struct {
	record      *Record
	window      window
	each        func(*Pod, sample)
	width       float64 // the seconds in an interval of the time series
	byMetric    map[string]*distribution
	byPod       []map[string]*podSamples // by the index in record.Pods, and then by metric
	stopwatches readings
	anyTimed    bool // a sample has had a time
}

// sampleFiles returns the paths of a pod's own file of samples and of its file of scraped samples, as far as they exist.
func (d *Directory) sampleFiles(dir string, p Pod) []string {
	names := []string{path.Join(dir, "pods", p.Name, "outputs", sidecar.MetricsFile), path.Join(dir, "pods", p.Name, sidecar.ScrapedFile)}
	return slices.DeleteFunc(names, func(name string) bool {
		_, err := d.root.Stat(name)
		return errors.Is(err, fs.ErrNotExist)
	})
}

// readSamples adds the samples of all pods in the directory of a run to an analysis, and warns of invalid lines.
func (d *Directory) readSamples(dir string, a *analysis) error {
	r := a.record
	started := float64(r.Started.UnixMicro()) / 1e6
	reader := sampleReader{
		origin:   float64(r.origin().UnixMicro()) / 1e6,
		earliest: started - timeSlack,
		latest:   started + r.Metrics[Seconds] + timeSlack,
	}
	for i, pod := range r.Pods {
		a.byPod[i] = map[string]*podSamples{}
		for _, name := range d.sampleFiles(dir, pod) {
			f, err := d.root.Open(name)
			if err != nil {
				return err
			}
			scraped := path.Base(name) == sidecar.ScrapedFile
			reader.running = pod.Running
			skipped, err := reader.read(f, func(s sample) { a.add(i, s, scraped) })
			if err := errors.Join(err, f.Close()); err != nil {
				return err
			}
			for _, message := range skipped {
				message = fmt.Sprintf("pod %s: %s (skipped)", pod.Name, strings.Replace(message, sidecar.MetricsFile, path.Base(name), 1))
				// Only a new run gets a finding. A stored run keeps the verdict with which it was counted.
				var criterion manifest.Criterion
				if dir == unfinishedDir {
					r.AddFinding(manifest.Data, "%s", message)
				}
				if slices.Contains(r.Findings, Finding{manifest.Data, message}) {
					criterion = manifest.Data
				}
				r.warn(criterion, "%s", message)
			}
		}
	}
	return nil
}

// add takes a sample of the pod with an index. scraped says that the sample was scraped, or comes from a Stopwatch.
// A sample after the end of the run is dropped. A sample in the warm-up goes into the time series, but not into the statistics.
func (a *analysis) add(pod int, s sample, scraped bool) {
	r := a.record
	p := a.byPod[pod][s.metric]
	if p == nil {
		if a.byMetric[s.metric] == nil {
			a.byMetric[s.metric] = &distribution{intervals: map[int][]float64{}, first: math.Inf(1), last: math.Inf(-1)}
		}
		p = &podSamples{distribution: a.byMetric[s.metric], earliest: math.Inf(1)}
		a.byPod[pod][s.metric] = p
	}
	if a.window.afterEnd(s) {
		return
	}
	a.stopwatches.offer(pod, r.Pods[pod].Name, s)
	p.scraped = p.scraped || scraped
	index := untimed
	if s.timed {
		index = int(math.Floor((s.at - a.window.from) / a.width))
		a.anyTimed = true
	}
	p.intervals[index] = append(p.intervals[index], s.value)
	a.each(&r.Pods[pod], s)
	if a.window.inWarmUp(s) {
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

// finish stores the means of each pod and the statistics of each metric in the record, with the warnings about them.
// It returns the profile of each metric.
func (a *analysis) finish() map[string]profile {
	r, w := a.record, a.window
	means := map[string]Metric{} // over all pods
	for i := range r.Pods {
		pod := &r.Pods[i]
		pod.Metrics = map[string]Metric{}
		for name, p := range a.byPod[i] {
			if p.Count > 0 {
				pod.Metrics[name] = p.Metric
				means[name] = means[name].Add(p.Count, p.Mean)
			}
		}
	}
	r.warnOfPodsWithoutSamples()
	if w.from > 0 && len(a.byMetric) > 0 && !a.anyTimed {
		r.warn("", "spec.warmUp has no effect, because no sample has a time; write lines NAME,NUMBER,UNIX_TIME")
	}
	profiles := map[string]profile{}
	for _, name := range slices.Sorted(maps.Keys(a.byMetric)) {
		samples := a.byMetric[name]
		p, statistics := samples.reduce(w.from, a.width, w.cutsBefore, means[name].Count)
		profiles[name] = p
		if p.count == 0 {
			r.warn("", "all samples of %s are %s", name, w.explainEmpty(samples))
			continue
		}
		r.Metrics[name] = means[name].Mean
		r.Statistics[name] = statistics
		r.addRates(name, samples, w)
		r.warnOfEarlySamples(name, samples, w, means[name])
		r.flagChanged(name, samples, w)
	}
	return profiles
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

// reduce returns the profile of the metric, and its statistics other than the mean and the rates.
// The intervals begin at warmUp and have a width, both in seconds. cut leaves the samples before warmUp out of the
// quantiles and statistics, and count is the number of samples that remain.
func (d *distribution) reduce(warmUp, width float64, cut bool, count int) (profile, map[Statistic]float64) {
	p := profile{count: count, scraped: d.scraped}
	values := make([]float64, 0, count)
	for _, index := range slices.Sorted(maps.Keys(d.intervals)) {
		part := d.intervals[index]
		if index != untimed {
			slices.Sort(part)
			p.series = append(p.series, interval{
				from:    warmUp + float64(index)*width,
				seconds: width,
				rate:    float64(len(part)) / width,
				p50:     stat.Quantile(0.5, stat.Empirical, part, nil),
				p99:     stat.Quantile(0.99, stat.Empirical, part, nil),
			})
		}
		if index >= 0 || !cut { // a negative index is in the warm-up
			values = append(values, part...)
		}
	}
	if count == 0 {
		return p, nil
	}
	slices.Sort(values)
	// stat.Quantile takes linear time, which is too slow for so many quantiles.
	// The index is the nearest rank of the quantile (i+1)/cdfSteps: that share of count, rounded up, and counted from 0.
	for i := range int64(cdfSteps) {
		p.quantiles = append(p.quantiles, values[((i+1)*int64(count)-1)/cdfSteps])
	}
	quantile := func(q float64) float64 { return p.quantiles[int(q*cdfSteps+0.5)-1] }
	return p, map[Statistic]float64{
		P50: quantile(0.5), P95: quantile(0.95), P99: quantile(0.99),
		Min: values[0], Max: values[count-1], Count: float64(count),
	}
}
