package plugin

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"io"
	"math"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/planet"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/registry"
)

// storedDir has an archive of what the programs of each release wrote. TestRecordRelease makes these archives.
const storedDir = "testdata/stored"

// untar returns the entries of a compressed tar archive, with their contents.
func untar(t *testing.T, file string) map[*tar.Header][]byte {
	t.Helper()
	packed, err := os.ReadFile(file)
	must(t, err)
	unzipped, err := gzip.NewReader(bytes.NewReader(packed))
	must(t, err)
	entries := map[*tar.Header][]byte{}
	for r := tar.NewReader(unzipped); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return entries
		}
		must(t, err)
		entries[h], err = io.ReadAll(r)
		must(t, err)
	}
}

func unpack(t *testing.T, file, dir string) {
	t.Helper()
	for h, content := range untar(t, file) {
		name := filepath.Join(dir, h.Name)
		must(t, os.MkdirAll(filepath.Dir(name), 0o755))
		if h.Typeflag == tar.TypeSymlink {
			must(t, os.Symlink(h.Linkname, name))
		} else {
			must(t, errors.Join(os.WriteFile(name, content, 0o600), os.Chmod(name, h.FileInfo().Mode())))
		}
	}
}

// forEachStored runs a test for each file or directory of each release that matches a pattern.
func forEachStored(t *testing.T, pattern string, test func(t *testing.T, name string)) {
	archives, err := filepath.Glob(storedDir + "/*.tar.gz")
	must(t, err)
	found := 0
	for _, archive := range archives {
		dir := t.TempDir()
		unpack(t, archive, dir)
		names, err := filepath.Glob(filepath.Join(dir, pattern))
		must(t, err)
		found += len(names)
		for _, name := range names {
			release := strings.TrimSuffix(filepath.Base(archive), ".tar.gz")
			t.Run(release+"/"+filepath.Base(name), func(t *testing.T) { test(t, name) })
		}
	}
	if found == 0 {
		t.Fatalf("no release has %s", pattern)
	}
}

// mustDecodeWhole reads a JSON file, and fails if a key has no field.
func mustDecodeWhole[T any](t *testing.T, name string) (value T) {
	t.Helper()
	text, err := os.ReadFile(name)
	must(t, err)
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&value); err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return value
}

func mustReadRecords(t *testing.T, dir string) (records []results.Record) {
	t.Helper()
	names, err := filepath.Glob(dir + "/*/run.json")
	must(t, err)
	for _, name := range names {
		records = append(records, mustDecodeWhole[results.Record](t, name))
	}
	return records
}

// mustHaveMeans checks that a summary has the means of the stored runs, each of which is the only run of its combination.
func mustHaveMeans(t *testing.T, s summary, stored []results.Record) {
	t.Helper()
	for _, r := range stored {
		for metric, mean := range r.Metrics {
			if !slices.ContainsFunc(s.Results, func(got results.Summary) bool {
				return got.Metric == metric && got.Parameters.String() == r.Parameters.String() && math.Abs(got.Mean-mean) < 1e-9
			}) {
				t.Errorf("run %s had %s = %v, which the summary lacks: %+v", r.Name(), metric, mean, s.Results)
			}
		}
	}
}

// The fake cluster takes the place of each back end here, because the hash of an experiment is the same on both.
func TestStoredResultsOpenReportAndResume(t *testing.T) {
	forEachStored(t, "results/*", func(t *testing.T, dir string) {
		t.Chdir(dir)
		synctest.Test(t, func(t *testing.T) {
			state := mustDecodeWhole[results.State](t, "test-results/state.json")
			counted := mustReadRecords(t, "test-results/runs")
			rejected := mustReadRecords(t, "test-results/rejected")
			finished := strings.HasSuffix(dir, "finished")
			if want := map[bool]int{false: 1, true: 2}[finished]; len(counted) != want {
				t.Fatalf("the directory has %d runs, want %d", len(counted), want)
			}
			c := &imageCluster{fakeCluster: newCluster(), store: registry.Store(t.TempDir()), address: "192.0.2.1"}
			c.server, c.ready, c.length, c.metrics = state.Server, true, storedLength, storedMetrics
			run := func(code int, args string, texts ...string) (s summary) {
				t.Helper()
				if out := mustExit(t.Context(), t, c, code, "run --json --namespace "+state.Namespace+" "+args, texts...); code != 1 {
					must(t, json.Unmarshal([]byte(out), &s))
				}
				return s
			}

			text, err := os.ReadFile("test.yaml")
			must(t, err)
			for from, to := range map[string]string{"1s, --series": "2s, --series", "at: 1s": "at: 2s", "port: 9100": "port: 9101"} {
				if bytes.Contains(text, []byte(from)) {
					must(t, os.WriteFile("changed.yaml", bytes.Replace(text, []byte(from), []byte(to), 1), 0o644))
					run(1, "changed.yaml", "has runs with another workload")
					must(t, os.Remove("changed.yaml"))
				}
			}

			if finished { // before the next command replaces the archive
				replay := run(3, "test-results/test.tar.gz").Replay
				if !replay.SamePlacement || len(replay.Results) == 0 {
					t.Errorf("the replay gives %+v", replay)
				}
			}

			s := run(0, "test.yaml")
			if s.Resumed != len(counted) || s.Runs != 2 || s.RejectedRuns != len(rejected) {
				t.Errorf("%d runs counted and %d were rejected, but the summary is %+v", len(counted), len(rejected), s)
			}
			mustHaveMeans(t, s, counted)
			for i, now := range mustReadRecords(t, "test-results/runs")[:len(counted)] {
				was := counted[i]
				if was.Verdict == "" { // the report adds what 0.3.0 did not record
					was.Verdict, was.Statistics = results.Valid, now.Statistics
				}
				if diff := cmp.Diff(was, now); diff != "" {
					t.Errorf("the stored run %s has changed:\n%s", was.Name(), diff)
				}
			}
			packed := map[string]bool{}
			for h := range untar(t, s.Archive) {
				packed[h.Name] = true
			}
			for _, r := range counted {
				for _, pod := range r.Pods {
					if name := path.Join("test", r.Dir(), "pods", pod.Name, "outputs/metrics.csv"); !packed[name] {
						t.Errorf("the new archive lacks %s", name)
					}
				}
			}
			mustHave(t, "test-results/report.html", "rtt_ms")
		})
	})
}

func TestStoredPlanetsOpenWhole(t *testing.T) {
	for _, pattern := range []string{"planets/*.json", "results/cluster-finished/test-results/planet.json"} {
		forEachStored(t, pattern, func(t *testing.T, name string) {
			p, err := planet.Load(name)
			must(t, err)
			var written any
			must(t, json.Unmarshal(p.Text(), &written))
			if diff := cmp.Diff(mustDecodeWhole[any](t, name), written); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// Release 0.3.0 wrote testdata/cut-off-line. It read the cut-off last line of "250, 250, 2" as a value.
func TestStoredSamplesAreReadAgainWithoutACutOffLine(t *testing.T) {
	old, err := filepath.Abs("testdata/cut-off-line")
	must(t, err)
	inDirectory(t, func(t *testing.T) {
		must(t, os.CopyFS("test", os.DirFS(old)))
		unpack(t, "test/test.tar.gz", ".")
		c := newCluster()
		c.metrics = "latency_ms,250\nlatency_ms,250\nlatency_ms,2\n"
		if s := mustRun(t, c, "test/test.tar.gz --tolerance 0.001"); len(s.Replay.Results) != 1 {
			t.Errorf("got %+v", s.Replay)
		}
		c.metrics = "latency_ms,250\n"
		if s := mustRun(t, c, "test.yaml --set pods=3,2 --runs 3 --out test"); s.Resumed != 2 || s.Results[0].Min != 250 {
			t.Errorf("got %+v", s)
		}
		mustHave(t, "test/statistics.csv", "2,latency_ms,p50,3,250,")
		mustHave(t, "test/warnings.csv", "has no line end")
	})
}
