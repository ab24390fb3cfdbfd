package results

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/xml"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func mustFiles(t *testing.T) *Files {
	t.Helper()
	d, err := Open(t.TempDir())
	must(t, err)
	t.Cleanup(func() { d.Close() })
	run, err := d.Start()
	must(t, err)
	files, err := run.Pod("p")
	must(t, err)
	return files
}

func TestOutputsOfAPodStayInItsDirectory(t *testing.T) {
	for _, h := range []tar.Header{
		{Name: "../../../run.json"}, {Name: "/etc/x"}, {Name: "a/../../x"}, {Name: `..\x`}, {Name: "a\x1b[2J"}, {Name: strings.Repeat("a/", 300) + "a"},
		{Name: "link", Typeflag: tar.TypeSymlink, Linkname: ".."}, {Name: "link", Typeflag: tar.TypeLink, Linkname: "../../../state.json"},
		{Name: "fifo", Typeflag: tar.TypeFifo}, {Name: "large", Size: MaxPodSize + 1},
	} {
		var b bytes.Buffer
		must(t, tar.NewWriter(&b).WriteHeader(&h))
		files := mustFiles(t)
		err := files.Extract("outputs", &b)
		if _, missing := os.Stat(files.Path); err == nil || missing == nil {
			t.Errorf("%q: got %v, or a file was written", h.Name, err)
		}
	}
}

func TestFilesOfAPodShareOneLimit(t *testing.T) {
	files := mustFiles(t)
	files.left = 10
	must(t, files.Create("a", strings.NewReader("123456")))
	if err := files.Create("a", strings.NewReader("")); !errors.Is(err, os.ErrExist) {
		t.Errorf("a second file of one name: %v", err)
	}
	if err := files.Create("b", rand.NewChaCha8([32]byte{})); !errors.Is(err, ErrTooLarge) {
		t.Errorf("an endless log: %v", err)
	}
}

var wholeArchive = map[string]string{
	indexFile:               `{"format": 1, "runs": 1, "parameters": [{"name": "a", "values": ["<\u0001>"]}]}`,
	experimentFile:          "{apiVersion: planetmesh.io/v1alpha1, kind: Experiment, metadata: {name: x}, spec: {parameters: {a: 1}, plot: {x: a}, planetFile: /etc/hostname}}",
	planetFile:              `{"version": 1, "sites": [{"name": "a"}, {"name": "b"}]}`,
	"runs/001-001/run.json": `{"combination": 1, "repetition": 1, "parameters": {"a": "<\u0001>"}, "metrics": {"m": -2}}`,
}

// tarOf returns wholeArchive with one file replaced, or removed if its text is empty.
func tarOf(t testing.TB, name, text string) []byte {
	files := maps.Clone(wholeArchive)
	files[name] = text
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if text := files[name]; text != "" {
			must(t, w.WriteHeader(&tar.Header{Name: "x/" + name, Size: int64(len(text))}))
			fmt.Fprint(w, text)
		}
	}
	must(t, w.Close())
	return b.Bytes()
}

func compress(t testing.TB, text []byte) []byte {
	var b bytes.Buffer
	w := gzip.NewWriter(&b)
	_, err := w.Write(text)
	must(t, errors.Join(err, w.Close()))
	return b.Bytes()
}

func TestInvalidArchivesAreRefused(t *testing.T) {
	const record = "runs/001-001/run.json"
	for _, tt := range []struct{ name, text, want string }{
		{indexFile, "", "has no experiment.json"},
		{indexFile, `{"format": 2}`, "format 2"},
		{indexFile, `{"format": 1, "runs": 1000000}`, "1000000 runs"},
		{planetFile, "", "the archive has no planet.json"}, // and the path that it names is not read
		{experimentFile, strings.Replace(wholeArchive[experimentFile], "name: x", "name: ../x", 1), "metadata.name"},
		{experimentFile, strings.Repeat(" ", manifest.MaxSize+1), "too large"},
		{"./" + planetFile, "{}", "twice"},
		{record, "", "runs for 0 of 1 combinations"},
		{record, strings.Replace(wholeArchive[record], `"metrics"`, `"statistics": {"m": {"p99": 1e300}}, "metrics"`, 1), "invalid metric"},
		{record, `{"combination": 2}`, "other parameters"},
		{record, strings.Replace(wholeArchive[record], `"m"`, `"\u001b[2J"`, 1), "invalid metric"},
	} {
		if _, err := ReadArchive("f", bytes.NewReader(compress(t, tarOf(t, tt.name, tt.text))), bytes.Clone); err == nil ||
			!strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want %q", tt.name, err, tt.want)
		}
	}
	whole, random := compress(t, tarOf(t, "other", "file")), rand.New(rand.NewPCG(1, 2))
	for range 100 {
		if _, err := ReadArchive("f", bytes.NewReader(whole[:random.IntN(len(whole))]), bytes.Clone); err == nil {
			t.Error("a truncated archive is accepted")
		}
	}
}

func FuzzReadArchive(f *testing.F) {
	f.Add(tarOf(f, "../../other", "file"))
	f.Fuzz(func(t *testing.T, text []byte) {
		a, err := ReadArchive("f", bytes.NewReader(compress(t, text)), bytes.Clone)
		if err != nil {
			return
		}
		r := report{Directory: &Directory{Records: a.Records}, experiment: a.Experiment, original: a}
		svg, _, err := r.chart(metricNames(a.Records)[0]).Render()
		must(t, errors.Join(err, xml.Unmarshal(svg, new(struct{}))))
		if c := a.Compare(a.Records, 0); c.DeviationPercent != 0 {
			t.Errorf("an archive differs from itself: %+v", c)
		}
	})
}

func TestComparison(t *testing.T) {
	record := func(location string, metrics map[string]float64) []Record {
		return []Record{{Combination: 1, Metrics: metrics, Pods: []Pod{{Location: location}}}}
	}
	type m = map[string]float64
	for name, tt := range map[string]struct {
		then, now m
		want      float64
	}{
		"the largest counts":         {m{"a": 8, "b": -8}, m{"a": 9, "b": -6}, 25},
		"small timings do not count": {m{"a": 8, Seconds: 1}, m{"a": 8, Seconds: 1.9}, 0},
		"nor does the start":         {m{"a": 8, ReadySeconds: 1}, m{"a": 8, ReadySeconds: 9}, 0},
		"a much longer run does":     {m{"a": 8, Seconds: 1}, m{"a": 8, Seconds: 9}, 800},
		"timings without metrics":    {m{Seconds: 8}, m{Seconds: 12}, 50},
		"a missing metric":           {m{"a": 8}, m{Seconds: 1}, 100},
		"zero":                       {m{"a": 0, "b": 0}, m{"a": 0, "b": 1}, 100},
	} {
		a := Archive{Records: record("kyoto", tt.then)}
		if c := a.Compare(record("kyoto", tt.now), 0); c.DeviationPercent != tt.want || !c.SamePlacement ||
			a.Compare(record("lagos", tt.now), 0).SamePlacement {
			t.Errorf("%s: got %+v, want %v", name, c, tt.want)
		}
	}
}

// A duplicate of the descriptor stands for the copy that a child process holds until its exec.
func TestCloseUnlocksWhileAChildProcessHasTheDirectory(t *testing.T) {
	dir := t.TempDir()
	for range 2 {
		d, err := Open(dir)
		must(t, err)
		inherited, err := syscall.Dup(int(d.lock.Fd()))
		must(t, err)
		defer syscall.Close(inherited)
		must(t, d.Close())
	}
}
