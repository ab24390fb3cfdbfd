package plugin

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
)

const experiment = `apiVersion: planetmesh.io/v1alpha1
kind: Experiment
metadata: {name: test}
spec:
  runs: 2
  timeout: 6s
  parameters: {pods: [2, 3]}
  planetFile: world.json
---
apiVersion: batch/v1
kind: Job
metadata: {name: app}
spec:
  parallelism: $(params.pods)
  template:
    spec:
      restartPolicy: Never
      nodeSelector: {topology.kubernetes.io/zone: kyoto}
      containers: [{name: app, image: "example.org/app:latest"}]
`

const world = `{"version": 1, "sites": [{"name": "a"}, {"name": "b"}, {"name": "c"}],
"links": [{"from": "a", "to": "b", "delay": "50ms"}, {"from": "a", "to": "c", "delay": "50ms"}, {"from": "b", "to": "c", "delay": "50ms"}]}`

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func writeFile(t *testing.T, name, text string) string {
	t.Helper()
	name = filepath.Join(t.TempDir(), name)
	must(t, os.WriteFile(name, []byte(text), 0o644))
	return name
}

// inDirectory runs a test in virtual time, in a directory that has test.yaml and its planet file. Each command draws
// its figures, which is slow with the race detector.
func inDirectory(t *testing.T, test func(*testing.T)) {
	testwait.Long(t)
	alwaysInDirectory(t, test)
}

// alwaysInDirectory is inDirectory for the tests that take the race detector through the goroutines of a run.
func alwaysInDirectory(t *testing.T, test func(*testing.T)) {
	t.Chdir(filepath.Dir(writeFile(t, "test.yaml", experiment)))
	must(t, os.WriteFile("world.json", []byte(world), 0o644))
	synctest.Test(t, test)
}

// mustExit runs a command, and checks its exit code and that its standard error has each of the texts.
// It names the cluster for a replay, which would otherwise run on this machine.
func mustExit(ctx context.Context, t *testing.T, c kubectl.Program, code int, command string, texts ...string) string {
	t.Helper()
	if strings.Contains(command, ".tar.gz") && !strings.Contains(command, "--backend") {
		command += " --backend cluster"
	}
	var out, errs strings.Builder
	got := cli.Main(ctx, newRoot(c), strings.Fields(command), cli.Std{In: strings.NewReader(""), Out: &out, Err: &errs})
	if got != code || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(errs.String(), text) }) {
		t.Fatalf("%s: exit code %d, want %d and %q:\n%s%s", command, got, code, texts, &out, &errs)
	}
	return out.String()
}

func mustRun(t *testing.T, c *fakeCluster, args string, texts ...string) (s summary) {
	t.Helper()
	must(t, json.Unmarshal([]byte(mustExit(t.Context(), t, c, 0, "run --json "+args, texts...)), &s))
	return s
}

func mustHave(t *testing.T, name, want string) {
	t.Helper()
	if text, err := os.ReadFile(name); !strings.Contains(string(text), want) {
		t.Errorf("%s lacks %q: %v\n%s", name, want, err, text)
	}
}

func TestRunCollectsEveryCombinationAndLeavesNothing(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := newCluster()
		s := mustRun(t, c, "test.yaml", "run 1/4 pods=2", "run 2/4 pods=3", "run 3/4 pods=2")
		if s.Runs != 4 || s.Pairs != 6 || s.PairsWithinTolerance != 6 || s.Replay != nil || len(c.objects) > 0 {
			t.Errorf("got %+v, and left %v", s, c.objects)
		}
		for name, want := range map[string]string{
			"summary.csv":                     "pods,metric,runs,mean,min,max\n2,latency_ms,2,20,20,20\n",
			"runs.csv":                        "pods,run,latency_ms,seconds,ready_seconds,pairs,",
			"network.csv":                     "3,2,app-0,app-2,a,c,0,100,100,11,0,false,ok\n",
			"pods.csv":                        "3,1,app-2,Job/app,2,c,,app,example.org/app:latest,sha256:1111,0\n",
			"metrics.csv":                     "2,1,app-1,b,latency_ms,2,20\n",
			"plot.svg":                        "mean and 95 % CI of latency_ms",
			"runs/002-001/run.json":           `"kubernetes": "v1.34.4"`,
			"runs/002-001/manifests.json":     `"parallelism": 3`,
			"runs/002-001/pods/app-2/app.log": "hello",
			"runs/002-001/pods/app-2/outputs/deep/file.txt": "data",
		} {
			mustHave(t, "test-results/"+name, want)
		}
	})
}

// After a kill no command runs any more, not even the one that deletes.
func TestKillAtAnyCommandIsResumed(t *testing.T) {
	for _, at := range []string{"create", "annotate", "exec", "delete"} {
		inDirectory(t, func(t *testing.T) {
			c := newCluster()
			c.objects["Job/other"] = fakeObject{Kind: "Job"}
			mustRun(t, c, "test.yaml --set pods=2 --runs 1")
			ctx, kill := context.WithCancel(t.Context())
			defer kill()
			c.fail = func(args []string) error {
				c.mu.Lock()
				defer c.mu.Unlock()
				if args[0] == at && len(c.objects) > 1 { // the Job exists
					kill()
				}
				if ctx.Err() != nil {
					return errors.New("killed")
				}
				return nil
			}
			mustExit(ctx, t, c, 1, "run test.yaml --set pods=2 --runs 3", "kubectl planet clean test-results")
			c.fail = nil
			s := mustRun(t, c, "test.yaml --set pods=2 --runs 3", "objects of an interrupted run")
			if want := map[bool]int{false: 1, true: 2}[at == "delete"]; s.Runs != 3 || s.Resumed != want {
				t.Errorf("killed at %s: %d runs, %d resumed", at, s.Runs, s.Resumed)
			}
			if left := slices.Collect(maps.Keys(c.objects)); !slices.Equal(left, []string{"Job/other"}) {
				t.Errorf("killed at %s: left %v", at, left)
			}
		})
	}
}

func TestInterruptDeletesTheObjects(t *testing.T) {
	alwaysInDirectory(t, func(t *testing.T) {
		c := newCluster()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if mustExit(ctx, t, c, 1, "run test.yaml", "the same command resumes"); len(c.objects) > 0 {
			t.Errorf("left %v", c.objects)
		}
	})
}

func TestObjectOfTheSameNameIsNeitherChangedNorDeleted(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := newCluster()
		c.objects["Job/app"] = fakeObject{Kind: "Job"}
		mustExit(t.Context(), t, c, 1, "run test.yaml", "AlreadyExists", "rename or delete")
		if o, ok := c.objects["Job/app"]; !ok || o.Spec != nil || len(c.objects) != 1 {
			t.Errorf("left %v", c.objects)
		}
	})
}

func TestRunRefusesTheNetworkOfAnotherPlanet(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c, other := newCluster(), fakeObject{Kind: "Planet", Spec: json.RawMessage(`{}`)}
		other.Metadata.Name = "older"
		c.objects["Planet/older"] = other
		if mustExit(t.Context(), t, c, 1, "run test.yaml", "Job/app would get the network of the existing Planet older"); len(c.created) > 0 {
			t.Errorf("created %v", c.created)
		}
		other.Spec = json.RawMessage(`{"podSelector": {"matchLabels": {"app": "other"}}}`)
		c.objects["Planet/older"] = other
		mustRun(t, c, "test.yaml --runs 1")
	})
}

func TestSummaryCountsDegradedRunsOfEarlierCommands(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := newCluster()
		c.restarts = 1
		mustRun(t, c, "test.yaml --set pods=2 --runs 1")
		c.restarts = 0
		if out := mustExit(t.Context(), t, c, 0, "run test.yaml --set pods=2"); !strings.Contains(out, "in 1 of 2 runs the Planet was not in effect") {
			t.Errorf("got %s", out)
		}
	})
}

func TestRunEndsWhenTheKubeconfigExpires(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		must(t, os.WriteFile("test.yaml", []byte(strings.Replace(experiment, "6s", "24h", 1)), 0o644))
		c, began := newCluster(), time.Now()
		refuseWatches := func(until time.Time) {
			c.fail = func(args []string) error {
				if strings.Contains(args[1], "watch=true") && time.Now().Before(until) {
					return errors.New("You must be logged in to the server (Unauthorized)")
				}
				return nil
			}
		}
		refuseWatches(began.Add(10 * time.Second))
		mustRun(t, c, "test.yaml --set pods=2 --runs 1")
		refuseWatches(began.Add(48 * time.Hour))
		if mustExit(t.Context(), t, c, 1, "run test.yaml --set pods=2", "the kubeconfig has expired"); time.Since(began) > 2*time.Minute {
			t.Errorf("took %v of virtual time", time.Since(began))
		}
	})
}

// The directory of the results has the same files as an unpacked archive.
func TestUnpackedArchiveRunsWithItsOwnPlanetFile(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		mustRun(t, newCluster(), "test.yaml --runs 1 --set pods=2")
		must(t, os.Remove("world.json"))
		mustRun(t, newCluster(), "test-results/experiment.yaml --runs 1 --set pods=3 --out other")
	})
}

func TestFailedRunKeepsItsLogsAndDoesNotCount(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c := newCluster()
		c.exitCode = 7
		mustExit(t.Context(), t, c, 1, "run test.yaml", "container app exited with code 7", "test-results/rejected/001-001.1")
		mustHave(t, "test-results/rejected/001-001.1/pods/app-0/app.log", "hello")
		c.exitCode = 0
		c.fail = func(args []string) error { return map[string]error{"annotate": errors.New("refused")}[args[0]] }
		mustExit(t.Context(), t, c, 1, "run test.yaml", "annotate the pods: refused", "not done after 6s: pods: 2/2 created")
		if _, err := os.Stat("test-results/runs"); err == nil || len(c.objects) > 0 {
			t.Errorf("a run counts, or objects are left: %v", c.objects)
		}
	})
}

func TestDirectoryHoldsOneExperimentOfOneCluster(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c, ctx := newCluster(), t.Context()
		mustExit(ctx, t, c, 1, "run test.yaml --out .", "other files than results")
		mustRun(t, c, "test.yaml --runs 1 --set pods=2")
		mustExit(ctx, t, c, 1, "run test.yaml --set pods=3", "another workload, program, Planet or parameters")
		mustExit(ctx, t, c, 1, "clean test-results -n other", "belongs to namespace tenant")
		d, err := results.Open("test-results")
		must(t, err)
		mustExit(ctx, t, c, 1, "clean test-results", "another kubectl planet is using it")
		must(t, d.Close())
		c.server = "https://two"
		mustExit(ctx, t, c, 1, "run test.yaml --runs 1 --set pods=2", "belongs to namespace tenant of https://one")
	})
}

func TestReplayPinsImagesAndCompares(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		archive, ctx := mustRun(t, newCluster(), "test.yaml --runs 1 --set pods=3").Archive, t.Context()
		must(t, os.Remove("world.json"))
		c := newCluster()
		c.server, c.metrics = "https://two", "latency_ms,10.5\nlatency_ms,31.5\n"
		mustExit(ctx, t, c, 3, "run "+archive, "undecided", "one more run may decide (--runs 2)")
		s := mustRun(t, c, archive+" --runs 2")
		if r := s.Replay; s.Runs != 2 || !r.SameImages || !r.SamePlacement || len(r.Results) != 1 ||
			r.DeviationPercent < 4.99 || r.DeviationPercent > 5.01 {
			t.Errorf("got %+v, %+v", s, r)
		}
		if job := c.created[0]; !strings.Contains(job, `"image": "example.org/app@sha256:1111"`) || !strings.Contains(job, `"nodeSelector": {}`) {
			t.Errorf("created %s", job)
		}
		out := mustExit(ctx, t, c, 3, "run --runs 2 --tolerance 4 "+archive, "differs from the archive by 5.0 %")
		for _, want := range []string{"means within 5.0 %", "verdict: different", "2 counted, 0 rejected"} {
			if !strings.Contains(out, want) {
				t.Errorf("the summary lacks %q:\n%s", want, out)
			}
		}
		mustExit(ctx, t, c, 2, "run --set pods=2 "+archive, "parameters of its archive")
		c.imageID = "sha256:2222"
		mustExit(ctx, t, c, 1, "run --out other "+archive, "sha256:2222 is not the image of the archive", "--unpinned")
		if mustRun(t, c, archive+" --out other --unpinned --runs 2").Replay.SameImages {
			t.Error("the other image is not reported")
		}
	})
}

func TestRTTFailsOutsideTheTolerance(t *testing.T) {
	inDirectory(t, func(t *testing.T) {
		c, ctx := newCluster(), t.Context()
		mustRun(t, c, "test.yaml --runs 1 --set pods=3")
		must(t, c.create([]byte(c.created[1])))
		mustExit(ctx, t, c, 1, "rtt test", "--probe-pods")
		must(t, c.create([]byte(c.created[0])))
		c.rtt = 102 * time.Millisecond
		if out := mustExit(ctx, t, c, 0, "rtt test"); !strings.Contains(out, "3/3 pairs within tolerance") {
			t.Errorf("got %s", out)
		}
		c.rtt += 100 * time.Microsecond
		if out := mustExit(ctx, t, c, 3, "rtt test --json"); !strings.Contains(out, `"withinTolerance": 0`) {
			t.Errorf("got %s", out)
		}
	})
}

func TestUninstallNeedsConsent(t *testing.T) {
	c := newCluster()
	c.fail = func(args []string) error { return map[string]error{"delete": errors.New("deleted")}[args[0]] }
	if out := mustExit(t.Context(), t, c, 0, "uninstall --yes"); !strings.Contains(out, "not installed") {
		t.Errorf("got %s", out)
	}
	c.installed = true
	mustExit(t.Context(), t, c, 1, "uninstall", "nothing was deleted")
	mustExit(t.Context(), t, c, 1, "uninstall --yes", "error: deleted")
}
