package plugin

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"
)

// partitioned is the experiment with a timeline, and with further keys in its spec.
func partitioned(keys string) []byte {
	return []byte(strings.Replace(experiment, "  runs: 2\n", "  runs: 2\n"+keys, 1) + `---
{apiVersion: planetmesh.io/v1alpha1, kind: Planet, metadata: {name: test}, spec: {
  partitions: [{at: 30s, for: 10s, sites: [a]}, {at: 1h, sites: [b]}], links: [{at: 45s, from: b, to: c, delay: 60ms}]}}
`)
}

// commits are ten samples a second for 50 s: 900 ms in the first ten seconds, 321 ms in the partition, and else 121 ms.
func commits(start time.Time) string {
	var b strings.Builder
	for i := range 500 {
		value := map[int]int{0: 900, 3: 321}[i/100]
		fmt.Fprintf(&b, "commit_ms,%d,%.3f\n", max(value, 121), float64(start.UnixMilli())/1000+float64(i/10)+0.5)
	}
	return b.String()
}

// supervise gives the experiment's container a command, so that no run warns of a missing supervisor.
func supervise(t *testing.T) {
	t.Helper()
	writeFiles(t, ".", map[string]string{"test.yaml": strings.Replace(experiment, "name: app, image", "name: app, command: [app], image", 1)})
}

func TestSummaryShowsTheTail(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		supervise(t)
		c := newCluster()
		c.metrics = strings.Repeat("latency_ms,10\n", 98) + "latency_ms,5000\nlatency_ms,5000\n"
		if out := mustExit(t.Context(), t, c, 0, "run test.yaml --set pods=2"); !strings.Contains(out, "5000") || strings.Contains(out, "warning") {
			t.Errorf("got %s", out)
		}
		mustHave(t, "test-results/statistics.csv", "2,latency_ms,p95,2,10,0,10,10\n2,latency_ms,p99,2,5000,0,5000,5000\n")
	})
}

func TestReportSaysHowItWasMade(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := latest(t, "  accept: [loss]\n  plot: {units: {pods: replicas}}\n")
		c.streamed = journal(`"tcp": {"tcp_congestion_control": "bbr", "tcp_wmem": "4096 16384 4194304"}`)
		mustRun(t, c, "test.yaml --runs 2")
		for _, want := range []string{
			"4 runs, with pods = 2, 3;", "planet run test.yaml --runs 2.", "Job/app ran “app” in the image example.org/app:latest (sha256:1111)",
			"The machines were: unknown", "Kubernetes v1.34.4", "bbr, with send buffers of up to 4194304 bytes",
			"waived: loss, which 0 of 4 runs missed",
			">latency (ms)<", ">pods (replicas)<", "<td>0 to 0</td>",
		} {
			mustHave(t, "test-results/report.html", want)
		}
		mustHave(t, "test-results/effects.csv", "3,latency_ms,pods,2,0,0,not significant\n")
	})
}

func TestPredictionIsDrawnBesideItsMetric(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := latest(t, "  plot: {predictions: {latency_ms: model_ms, other: model_ms}}\n")
		c.metrics += "model_ms,20\n"
		mustRun(t, c, "test.yaml --set pods=2", "draws nothing for other")
		mustHave(t, "test-results/figures/latency_ms-cdf.svg", ">pods=2 predicted<")
	})
}

func TestSamplesWithTimesGiveRatesAndSeries(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := newCluster()
		c.samples = commits
		must(t, os.WriteFile("test.yaml", partitioned(""), 0o644))
		mustRun(t, c, "test.yaml --set pods=2")
		mustHave(t, "test-results/run-statistics.csv", "2,1,commit_ms,p99,900\n")
		// Another warm-up needs no further run.
		must(t, os.WriteFile("test.yaml", partitioned("  warmUp: 10s\n"), 0o644))
		if s := mustRun(t, c, "test.yaml --set pods=2"); s.Resumed != 2 || s.Results[0].Mean != 171 {
			t.Errorf("got %+v", s)
		}
		for name, wants := range map[string][]string{
			"run-statistics.csv":                  {"2,1,commit_ms,p50,121\n", "2,1,commit_ms,p99,321\n", "2,1,commit_ms,count,800\n", "2,1,commit_ms,rate,20\n"},
			"samples.csv":                         {"pods,run,pod,location,metric,at_seconds,value,warm_up\n2,1,app-0,a,commit_ms,0.5,900,true\n", "2,2,app-1,b,commit_ms,30.5,321,false\n"},
			"plot.pdf":                            {"%PDF-"},
			"events.csv":                          {"2,1,30,10,partition,a\n2,1,45,0,link change,\n2,2,30"},
			"runs/001-001/run.json":               {`"p99": 321`},
			"figures/commit_ms-time-001.svg":      {">partition a<", ">warm-up<", ">link change<"},
			"figures/commit_ms-time-001-rate.pdf": {"%PDF-"},
			"figures/commit_ms-cdf.svg":           {"<svg"},
			"figures/network.pdf":                 {"%PDF-"},
			"report.html":                         {">partition a<", "CDF of commit_ms", "Target RTT"},
		} {
			for _, want := range wants {
				mustHave(t, "test-results/"+name, want)
			}
		}
	})
}

func TestWhatIsSkippedOrSuspectIsNamed(t *testing.T) {
	for want, change := range map[string]func(*fakeCluster){
		`pod app-1: metrics.csv:2: "latency_ms,2" has no line end`: func(c *fakeCluster) { c.metrics = "latency_ms,20\nlatency_ms,2" },
		`pod app-0: metrics.csv:2: "latency_ms,NaN"`:               func(c *fakeCluster) { c.metrics = "latency_ms,10\nlatency_ms,NaN\nlatency_ms,30\n" },
		"pod app-0: planet-rtt.csv: line 1":                        func(c *fakeCluster) { c.damage = "10.0.0.1,17\n" },
		"container app restarted 1 times, last after OOMKilled":    func(c *fakeCluster) { c.oomKills = 1 },
		"node node01: 35231 were dropped":                          func(c *fakeCluster) { c.problem = "35231 were dropped" },
		"1 of 1 pairs of pods":                                     func(c *fakeCluster) { c.rtt *= 2 },
	} {
		inDirectory(t, func(t *testing.T) {
			supervise(t)
			c := newCluster()
			change(c)
			if s := mustRun(t, c, "test.yaml --set pods=2 --runs 1", want); s.Results[0].Mean != 20 || s.Pairs != 1 {
				t.Errorf("%s: got %+v", want, s)
			}
			if out := mustExit(t.Context(), t, newCluster(), 0, "run test.yaml --set pods=2"); !strings.Contains(out, want) || strings.Contains(out, "001-002") {
				t.Errorf("want %q for the first run only in %s", want, out)
			}
			mustHave(t, "test-results/warnings.csv", strings.ReplaceAll(want, `"`, `""`))
			mustHave(t, "test-results/report.html", strings.ReplaceAll(want, `"`, "&#34;"))
		})
	}
}

func TestMissingMetricsAndFilesAreNamed(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := newCluster()
		mustRun(t, c, "test.yaml --set pods=2 --runs 1")
		must(t, os.RemoveAll("test-results/runs/001-001/pods/app-1"))
		c.metrics = ""
		if s := mustRun(t, c, "test.yaml --set pods=2"); s.Results[0].Mean != 20 {
			t.Errorf("got %+v", s)
		}
		mustHave(t, "test-results/warnings.csv", "2,1,data,\"pod app-1: metrics.csv was deleted")
		mustHave(t, "test-results/warnings.csv", "2,2,data,\"the run has no sample of latency_ms")
	})
}

func TestConfidenceIntervalsJudgeAReplay(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		// cluster gives each run, which has two pods, the next of the values.
		cluster := func(values ...int) *fakeCluster {
			c, calls := newCluster(), 0
			c.samples = func(time.Time) string {
				calls++
				return fmt.Sprintf("election_ms,%d\n", values[(calls-1)/2])
			}
			return c
		}
		archive, ctx := mustRun(t, cluster(70, 100, 130), "test.yaml --set pods=2 --runs 3").Archive, t.Context()
		mustHave(t, "test-results/statistics.csv", "2,election_ms,mean,3,100,74.52413135,70,130\n")
		mustExit(ctx, t, cluster(99, 129, 159), 3, "run "+archive, "undecided", "if the archive had")
		mustExit(ctx, t, cluster(299, 300, 301), 3, "run --significant --out far "+archive, "different: the mean of election_ms")
		mustHave(t, "far/comparison.csv", ",different\n")
		mustExit(ctx, t, cluster(), 0, "run --tolerance 300 --out far "+archive)
		mustHave(t, "far/report.html", "The comparison is equivalent")
		mustExit(ctx, t, cluster(), 2, "run --tolerance 5 test.yaml", "for archives")

		const newVersion = "run test.yaml --set pods=2 --runs 3 --out new --compare "
		mustExit(ctx, t, cluster(299, 300, 301), 3, newVersion+archive, "differs from the archive by 200.0 %")
		mustExit(ctx, t, cluster(), 0, newVersion+"far/test.tar.gz")
	})
}
