package runner

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/plugin/results"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

func testMember(t *testing.T) *member {
	d, err := results.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = d.Close() })
	files, err := d.Start()
	if err != nil {
		t.Fatal(err)
	}
	return newMember(kubeobj.Pod{}, "pod", &manifest.Run{}, manifest.Workload{}, files)
}

func frame(file string, offset int64, data string) []byte {
	header, _ := json.Marshal(sidecar.Frame{File: file, Offset: offset, Size: int64(len(data))})
	return fmt.Appendf(header, "\n%s", data)
}

func TestStreamThatBreaksAnywhereLosesNothing(t *testing.T) {
	want := strings.Repeat("leader,0\nlatency_ms,250\n", 50) + "leader,0.5\n"
	for seed := range uint64(20) {
		m, random := testMember(t), rand.New(rand.NewPCG(seed, 0))
		for m.offsets[metricsFile] < int64(len(want)) {
			var stream []byte
			for at := int(m.offsets[metricsFile]); at < len(want); {
				end := min(len(want), at+1+random.IntN(40))
				stream, at = append(stream, frame(metricsFile, int64(at), want[at:end])...), end
			}
			_ = m.receive(bytes.NewReader(stream[:random.IntN(len(stream)+200)%(len(stream)+1)]))
		}
		if got, err := m.files.Read(metricsFile); string(got) != want || len(m.signals) != 2 || !m.signals["leader"].Last || m.rewritten {
			t.Errorf("seed %d: %v, signals %v, file %q", seed, err, m.signals, got)
		}
	}
}

func FuzzReceive(f *testing.F) {
	f.Add(append(frame(sidecar.JournalFile, 0, `{"barrier": "a"}`+"\n"), frame(sidecar.JournalFile, 0, "x")...))
	f.Add(frame("../state.json", 0, "{}"))
	f.Add(frame(metricsFile, 1<<40, "a,1\n"))
	f.Fuzz(func(t *testing.T, stream []byte) {
		m := testMember(t)
		_ = m.receive(bytes.NewReader(stream))
		_ = fs.WalkDir(os.DirFS(m.files.Path+"/.."), ".", func(name string, d fs.DirEntry, _ error) error {
			if info, err := d.Info(); err == nil && !d.IsDir() && (info.Size() != m.offsets[strings.TrimPrefix(name, "unfinished/")] || info.Size() > int64(len(stream))) {
				t.Errorf("%s has %d bytes", name, info.Size())
			}
			return nil
		})
	})
}

func TestKilledLeaderIsNoLeaderUntilItsNextProgramSaysSo(t *testing.T) {
	m := testMember(t)
	expect := func(want bool, file, line string) {
		t.Helper()
		if err := m.receive(bytes.NewReader(frame(file, m.offsets[file], line+"\n"))); err != nil || m.state().Metrics["leader"].Last != want {
			t.Errorf("after %s: %+v, %v; want %t", line, m.state().Metrics, err, want)
		}
	}
	expect(true, metricsFile, "leader,1")
	m.control.Orders = []sidecar.Order{{Action: sidecar.Kill}, {Action: sidecar.Start}}
	expect(false, sidecar.JournalFile, `{"order": 1}`)
	expect(false, metricsFile, "leader,1") // written just before the kill
	expect(false, sidecar.JournalFile, `{"order": 2}`)
	expect(true, metricsFile, "leader,1")
	expect(false, sidecar.JournalFile, `{"exit": 1}`)
}
