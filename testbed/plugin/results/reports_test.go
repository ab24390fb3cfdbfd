package results

import (
	"bufio"
	"bytes"
	"encoding/csv"
	"encoding/xml"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"gonum.org/v1/gonum/stat"

	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/plugin/disturbance"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/rtt"
)

const started = 1_800_000_000 // Unix time

func mustBegin(t testing.TB, e *manifest.Experiment) *Directory {
	t.Helper()
	d, err := Open(t.TempDir())
	must(t, err)
	t.Cleanup(func() { d.Close() })
	must(t, d.Begin(e, State{}, false))
	return d
}

// mustFinish adds a run of 100 s. write gives the metrics file of each pod.
func mustFinish(t testing.TB, d *Directory, r Record, write func(w io.Writer, pod int)) Record {
	t.Helper()
	files, err := d.Start()
	must(t, err)
	for i, p := range r.Pods {
		dir := filepath.Join(files.Path, "pods", p.Name, "outputs")
		must(t, os.MkdirAll(dir, 0o755))
		f, err := os.Create(dir + "/metrics.csv")
		must(t, err)
		w := bufio.NewWriter(f)
		write(w, i)
		must(t, w.Flush())
		must(t, f.Close())
	}
	r.Started, r.Metrics = time.Unix(started, 0), map[string]float64{Seconds: 100, ReadySeconds: 1}
	must(t, d.Finish(&r))
	return r
}

func TestStatisticsAreThoseOfAllSamplesAfterTheWarmUp(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 20 {
		warmUp := random.IntN(3) * 7500
		d := mustBegin(t, &manifest.Experiment{WarmUp: time.Duration(warmUp) * time.Millisecond})
		var want []float64
		r := mustFinish(t, d, Record{Pods: []Pod{{Name: "a"}, {Name: "b"}}}, func(w io.Writer, _ int) {
			for range 10 + random.IntN(500) {
				value, at := random.NormFloat64(), random.IntN(105_000)-5000
				if fmt.Fprintf(w, "x,%g,%.3f\n", value, started+float64(at)/1000); at >= warmUp || warmUp == 0 {
					want = append(want, value)
				}
			}
		})
		slices.Sort(want)
		rank := func(percent int) float64 { return want[(percent*len(want)+99)/100-1] }
		for s, value := range map[Statistic]float64{Mean: stat.Mean(want, nil), P50: rank(50), P95: rank(95), P99: rank(99), Min: want[0], Max: rank(100), Count: float64(len(want))} {
			if got, _ := r.value("x", s); math.Abs(got-value) > 1e-12 {
				t.Errorf("%s of %d samples: got %v, want %v", s, len(want), got, value)
			}
		}
	}
}

func TestRatesDoNotDependOnTheNumberOrOrderOfSamples(t *testing.T) {
	for _, seconds := range [][]int{{1, 2}, {5, 3, 4}, {1, 2, 3, 4, 5, 6, 7, 8, 9, 10}} {
		r := mustFinish(t, mustBegin(t, &manifest.Experiment{}), Record{Pods: []Pod{{Name: "a"}, {Name: "b"}, {Name: "c"}}}, func(w io.Writer, _ int) {
			for _, at := range seconds {
				fmt.Fprintf(w, "bytes,500,%d\nbytes,500,%[1]d\n", started+at)
			}
		})
		if s := r.Statistics["bytes"]; s[Rate] != 6 || s[SumRate] != 3000 {
			t.Errorf("%v: got %v", seconds, s)
		}
	}
}

func TestHaltShowsInRatesAndFigures(t *testing.T) {
	for version, want := range map[string]struct {
		rate     float64
		warnings int
	}{manifest.APIVersion: {0.25, 0}, "planetmesh.io/v1alpha2": {1, 1}} {
		e := &manifest.Experiment{Version: version, Rules: manifest.RulesOf(version)}
		r := report{Directory: mustBegin(t, e), experiment: e, profiles: map[string]map[string]profile{}}
		run := mustFinish(t, r.Directory, Record{End: time.Unix(started+40, 0), Pods: []Pod{{Name: "a"}}}, func(w io.Writer, _ int) {
			for at := range 10 {
				fmt.Fprintf(w, "x,1,%d\n", started+at)
			}
		})
		must(t, r.writeSamples(io.Discard))
		f := r.figures("x")["x-time-001-rate"]
		last := f.Lines[0].XYs[len(f.Lines[0].XYs)-1]
		if run.Statistics["x"][Rate] != want.rate || len(run.Warnings) != want.warnings || f.X.End != 40 || fmt.Sprint(last) != "{39.5 0}" {
			t.Errorf("%s: got %v, %v and %+v", version, run.Statistics, run.Warnings, f)
		}
	}
}

func TestStallFlagsOnlyTheStatisticsThatItChanged(t *testing.T) {
	meter := disturbance.NewMeter(0, 30)
	meter.Add(disturbance.Probes, "a", 7, 8, 10, 10)
	meter.Add(disturbance.CPU, "a", -5, 0, 5, 5)   // before the window
	meter.Add(disturbance.Late, "n", 20, 21, 9, 9) // too few
	d := mustBegin(t, &manifest.Experiment{Rules: manifest.RulesOf(manifest.APIVersion)})
	run := mustFinish(t, d, Record{End: time.Unix(started+30, 0), Disturbance: meter.Report(), Pods: []Pod{{Name: "a"}}}, func(w io.Writer, _ int) {
		for at := range 30 {
			value := 200
			if at == 7 {
				value = 700
			}
			fmt.Fprintf(w, "timed,%d,%d\nuntimed,%[1]d\nsteady,1\n", value, started+at)
		}
		fmt.Fprintf(w, "steady,9,%d\n", started+31) // after the window
	})
	if got := fmt.Sprint(run.Verdict, " ", run.Changed, disturbedSpans(run)); got != "valid map[timed:[mean p99 max sum_rate] untimed:[mean p99 max]] [{disturbed 7 8}]" {
		t.Errorf("got %s", got)
	}
	if rows := fmt.Sprint(Rows(Summarise(d.Records, Statistics...), P50, P99)); !strings.Contains(rows, " 200 700*]") {
		t.Errorf("got %s", rows)
	}
}

func TestFiguresShowTheSamples(t *testing.T) {
	e := &manifest.Experiment{}
	r := report{Directory: mustBegin(t, e), experiment: e, profiles: map[string]map[string]profile{}}
	// The first run has four samples of 10 in each of six seconds, with an outage. The second run has eight samples of 30.
	for i, seconds := range [][]int{{0, 1, 2, 7, 8, 9}, {0, 1}} {
		mustFinish(t, r.Directory, Record{Combination: 1, Repetition: i + 1, Pods: []Pod{{Name: "a"}}}, func(w io.Writer, _ int) {
			for _, at := range slices.Repeat(seconds, 4) {
				fmt.Fprintf(w, "x,%d,%d\n", 10+20*i, started+at)
			}
		})
	}
	must(t, r.writeSamples(io.Discard))
	figures := r.figures("x")
	if cdf := figures["x-cdf"].Lines[0].XYs; fmt.Sprint(cdf[0], cdf[299], cdf[300], cdf[399]) != "{10 0} {10 0.75} {30 0.75} {30 1}" {
		t.Errorf("CDF: %v", cdf)
	}
	if lines := figures["x-time-001"].Lines; fmt.Sprint(lines[1].XYs, lines[3].XYs) != "[{0.5 10} {1.5 10} {2.5 10}] [{7.5 10} {8.5 10} {9.5 10}]" {
		t.Errorf("time series: %v", lines)
	}
	if rate := figures["x-time-001-rate"].Lines[0].XYs; fmt.Sprint(rate) != "[{1.5 4} {2.5 4} {3.5 0} {6.5 0} {7.5 4} {8.5 4}]" {
		t.Errorf("rate: %v", rate)
	}
}

func TestWarmUpWithoutEffectOrWithoutRestIsNamed(t *testing.T) {
	for text, want := range map[string]string{"x,1\n": "no sample has a time", fmt.Sprintf("x,1,%d\n", started+1): "all samples of x are in the warm-up"} {
		e := &manifest.Experiment{WarmUp: time.Minute}
		d := mustBegin(t, e)
		mustFinish(t, d, Record{Pods: []Pod{{Name: "a"}}}, func(w io.Writer, _ int) { fmt.Fprint(w, text) })
		_, err := d.WriteReports(e, nil, 0)
		if w := d.Records[0].Warnings; err != nil || len(w) != 1 || !strings.Contains(w[0].Message, want) {
			t.Errorf("%q: got %v, %v", text, w, err)
		}
	}
}

// The intervals keep their level for runs whose results are normally distributed, with unequal variances.
func TestConfidenceIntervalsHaveTheirLevel(t *testing.T) {
	const trials = 2000
	random, missed, differs := rand.New(rand.NewPCG(1, 2)), 0, 0
	runs := func(n int, deviation float64) (records []Record) {
		for range n {
			records = append(records, Record{Combination: 1, Metrics: map[string]float64{"a": 100 + deviation*random.NormFloat64(), "b": random.NormFloat64(), "c": random.NormFloat64()}})
		}
		return records
	}
	for range trials {
		a := Archive{Records: runs(5, 10)}
		if s := Summarise(a.Records, Mean)[0]; math.Abs(s.Mean-100) > *s.Margin {
			missed++
		}
		if slices.ContainsFunc(a.Compare(runs(6, 30), 0).All(), func(d Difference) bool { return d.Verdict == Different }) {
			differs++
		}
	}
	for _, n := range []int{missed, differs} { // three standard deviations of a binomial distribution around 100
		if n < 70 || n > 130 {
			t.Errorf("of %d trials, %d intervals miss the mean and %d replays differ; want about 100 each", trials, missed, differs)
		}
	}
}

func TestUsersTextStaysText(t *testing.T) {
	const text = "=1+1\"'><i>&\x01Zürich東"
	e := &manifest.Experiment{Name: "x", Parameters: []manifest.Parameter{{Name: "p", Values: []string{text, "-O2"}}}}
	d := mustBegin(t, e)
	for i, values := range e.Combinations() {
		mustFinish(t, d, Record{
			Combination: i + 1, Parameters: values, Versions: Versions{Kubernetes: text}, Events: []planetapi.Event{{AtSeconds: 1, Kind: text, Subject: text}},
			Pods:    []Pod{{Name: text, Location: text, Containers: []Container{{Name: text, Restarts: 1}}}},
			Network: []rtt.Pair{{From: text, FromLocation: text, TargetMs: 1, RTTMs: 1, Verdict: rtt.OK}},
		}, func(w io.Writer, _ int) { fmt.Fprintf(w, "x,-1e99,%d\n%s,1\n", started+2, text) })
	}
	names, err := d.WriteReports(e, &Archive{Records: slices.Clone(d.Records)}, 10)
	must(t, err)
	for _, name := range append(names, "samples.csv") {
		content, err := d.root.ReadFile(name)
		must(t, err)
		switch filepath.Ext(name) {
		case ".csv":
			rows, err := csv.NewReader(bytes.NewReader(content)).ReadAll()
			must(t, err)
			if cells := slices.Concat(rows...); slices.ContainsFunc(cells, func(c string) bool { return strings.HasPrefix(c, "=") || strings.HasPrefix(c, "'-") }) || !slices.Contains(cells, "'"+text) {
				t.Errorf("%s: %q", name, rows)
			}
		case ".svg":
			must(t, xml.Unmarshal(content, new(struct{})))
			fallthrough
		default:
			if bytes.Contains(content, []byte("<i>")) || name == ReportFile && !bytes.Contains(content, []byte("&lt;i&gt;")) {
				t.Errorf("%s has markup of the user, or lacks the text", name)
			}
		}
	}
}

// BenchmarkReport analyses and reports one run of ten pods. peak-RSS-MB is that of the process so far.
func BenchmarkReport(b *testing.B) {
	for _, millions := range []int{1, 10} {
		b.Run(fmt.Sprint(millions, "M"), func(b *testing.B) {
			e, random, each := &manifest.Experiment{Name: "x", WarmUp: 5 * time.Second}, rand.New(rand.NewPCG(1, 2)), millions*100_000
			d, r := mustBegin(b, e), Record{Combination: 1, Repetition: 1}
			for i := range 10 {
				r.Pods = append(r.Pods, Pod{Name: fmt.Sprint("pod-", i)})
			}
			mustFinish(b, d, r, func(w io.Writer, _ int) {
				for i := range each {
					fmt.Fprintf(w, "latency_ms,%.3f,%.6f\n", 100+20*random.ExpFloat64(), started+100*float64(i)/float64(each))
				}
			})
			cpu := func() (seconds, peakMB float64) {
				var u unix.Rusage
				must(b, unix.Getrusage(unix.RUSAGE_SELF, &u))
				if peakMB = float64(u.Maxrss) / 1e6; runtime.GOOS == "linux" {
					peakMB *= 1024
				}
				return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e9, peakMB
			}
			before, _ := cpu()
			for b.Loop() {
				_, err := d.WriteReports(e, nil, 0)
				must(b, err)
			}
			after, peak := cpu()
			b.ReportMetric((after-before)/float64(b.N), "CPU-s/op")
			b.ReportMetric(peak, "peak-RSS-MB")
		})
	}
}

func TestMetricWithoutSamplesBlamesNoMissingWarmUp(t *testing.T) {
	for early, want := range []string{"after the end of the run", "/planet-run/planet-agent barrier start"} {
		got := window{}.explainEmpty(&distribution{early: Metric{Count: early}})
		if !strings.Contains(got, want) || strings.Contains(got, "warm") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestReportOfALocalRunNamesNoKubernetes(t *testing.T) {
	e := &manifest.Experiment{}
	d := mustBegin(t, e)
	mustFinish(t, d, Record{Versions: Versions{Plugin: "0.6.0"}}, nil)
	_, err := d.WriteReports(e, nil, 0)
	must(t, err)
	page, err := os.ReadFile(filepath.Join(d.Path, ReportFile))
	if err != nil || !strings.Contains(string(page), ", with planet 0.6.0.") {
		t.Errorf("got %.1500s, %v", page, err)
	}
}
