package plugin

import (
	"archive/tar"
	"bufio"
	"bytes"
	"compress/gzip"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"go/version"
	"io"
	"io/fs"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/planetmesh/planetmesh/testbed/plugin/kubectl"
	"github.com/planetmesh/planetmesh/testbed/plugin/manifest"
	"github.com/planetmesh/planetmesh/testbed/registry"
)

var (
	releaseNumber = flag.String("release", "", "`number` of the release that TestRecordRelease records")
	releaseDir    = flag.String("programs", "", "`directory` with meshd and kubectl-planet of that release")
	kubectlSocket = flag.String("kubectl", "", "`socket` of the fake cluster, for which TestRecordRelease acts as kubectl")
)

// How long the pods of the fake cluster run in a stored experiment, and what they write.
const (
	storedLength  = 8 * time.Second
	storedMetrics = "rtt_ms,100\nrtt_ms,104\noutage_seconds,0\n" // the metrics of ping
)

// storedExperiment is a sweep of two runs. Its arguments are the apiVersion, further keys of the spec, and the container.
const storedExperiment = `apiVersion: %s
kind: Experiment
metadata: {name: test}
spec:
  timeout: 20s
  parameters: {pods: [2, 3]}
  planetFile: world.json
%s---
apiVersion: batch/v1
kind: Job
metadata: {name: app}
spec:
  parallelism: $(params.pods)
  template:
    spec:
      restartPolicy: Never
      containers: [{name: app, %s, args: [ping, --for, 1s, --series]}]
`

// storedPlanet has each key of a recorded planet.
const storedPlanet = `{"version": 1, "note": "made up", "duration": "3m", "stretch": 2,
"sites": [{"name": "a", "latitude": 47.4, "longitude": 8.5}, {"name": "b", "latitude": 35, "longitude": 135.8}],
"links": [{"from": "a", "to": "b", "delay": "25ms", "jitter": "8ms", "distribution": "pareto", "rate": "30mbit", "queue": "300ms"},
{"at": "1m", "from": "a", "to": "b", "oneWay": true, "delay": "60ms", "mtu": "1428", "loss": "2%", "burst": "5", "reorder": "1%"}]}`

// release is the release that is recorded.
type release struct{ dir, number string }

func (r release) since(number string) bool { return version.Compare("go"+r.number, "go"+number) >= 0 }

// experiment returns the sweep in the release's newest apiVersion, with the keys that enter the hash.
// It accepts each criterion, so that the recording does not depend on the load of the machine.
func (r release) experiment(project bool) string {
	api, keys, container := "planetmesh.io/v1alpha1", "", "image: $(planet.image)"
	if r.since("0.4.0") {
		api = "planetmesh.io/v1alpha2"
		keys = `  accept: [planet, delay, loss, throttling, exit, image, event, data]
  seed: 7
  barriers: {loaded: 2}
  scrape: [{pods: app, port: 9100, metrics: {leader: is_leader}}]
  events:
    - {at: 1s, action: partition, site: a, for: 200ms}
    - {at: 500ms, every: 1s, until: 2s, action: pause, pods: app, count: 1, for: 100ms}
`
	}
	if r.since("0.5.0") {
		api = "planetmesh.io/v1alpha3"
		keys = strings.Replace(keys, "data]", "data, disturbance]", 1)
	}
	if r.since("0.6.0") {
		api = manifest.APIVersion
		keys += "    - {at: 1500ms, period: 1s, until: 2s, action: partition, pods: app-0, direction: egress, for: 100ms, timeTo: reply_ms}\n"
		keys += "  tcp: {congestionControl: reno}\n"
	}
	if project {
		keys += "  project: {image: 'python:3', include: [node.py]}\n"
		container = "image: $(planet.project), command: [python3, node.py]"
	}
	return fmt.Sprintf(storedExperiment, api, keys, container)
}

// cluster returns a fake cluster with the planet-agent of the release.
func (r release) cluster(t *testing.T) *imageCluster {
	c := newCluster()
	c.ready, c.length, c.metrics = true, storedLength, storedMetrics
	switch r.number {
	case "0.3.0":
		c.protocol, c.revision = "", 0
	case "0.4.0":
		c.revision = 0
	case "0.5.0":
		c.revision = 1
	}
	return &imageCluster{fakeCluster: c, store: registry.Store(t.TempDir()), address: "192.0.2.1"}
}

// TestRecordRelease writes the archive in storedDir for a release, with that release's programs:
//
//	go test ./testbed/plugin -run TestRecordRelease -parallel 4 -release NUMBER -programs DIR
//
// The local back end is real. For the cluster back end, this program acts as kubectl, in front of a fakeCluster.
func TestRecordRelease(t *testing.T) {
	if *kubectlSocket != "" {
		actAsKubectl(t)
	}
	if *releaseNumber == "" {
		t.Skip("records only with -release")
	}
	dir, err := filepath.Abs(*releaseDir)
	must(t, err)
	r := release{dir, *releaseNumber}
	out := t.TempDir()
	r.recordPlanets(t, out)
	t.Run("results", func(t *testing.T) {
		for name, first := range map[string]string{
			"cluster-finished": "0.3.0", "cluster-killed": "0.3.0", "cluster-failed": "0.3.0",
			"local-finished": "0.5.0", "local-killed": "0.5.0", "project-finished": "0.6.0", "project-killed": "0.6.0",
		} {
			if r.since(first) {
				t.Run(name, func(t *testing.T) {
					t.Parallel()
					r.recordSweep(t, filepath.Join(out, "results", name))
				})
			}
		}
	})
	if !t.Failed() {
		pack(t, out, filepath.Join(storedDir, r.number+".tar.gz"))
	}
}

// mustRun runs a program of the release without a network.
func (r release) mustRun(t *testing.T, dir, program string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), "unshare", "--map-root-user", "--net", filepath.Join(r.dir, program))
	cmd.Args = append(cmd.Args, args...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", cmd, err, out)
	}
}

func (r release) recordPlanets(t *testing.T, out string) {
	dir := filepath.Join(out, "planets")
	must(t, os.Mkdir(dir, 0o755))
	r.mustRun(t, dir, "meshd", "record", "--from", writeFile(t, "planet.json", storedPlanet), "--rename", "a=zurich", "recorded.json")
	if r.since("0.4.0") {
		pings := writeFile(t, "pings.csv", "from,to,rtt_ms\na,b,12.5\nb,a,14\na,c,30\n")
		r.mustRun(t, dir, "kubectl-planet", "import", pings, "-o", "imported.json")
	}
}

// recordSweep runs the experiment in a directory, whose name says where the pods run and how the second run ends.
func (r release) recordSweep(t *testing.T, dir string) {
	kind, ending, _ := strings.Cut(filepath.Base(dir), "-")
	writeFiles(t, dir, map[string]string{"test.yaml": r.experiment(kind == "project"), "world.json": world, "node.py": "print(1)\n"})
	c := r.cluster(t)
	cmd := exec.CommandContext(t.Context(), filepath.Join(r.dir, "kubectl-planet"), "run", "test.yaml")
	cmd.Dir = dir
	cmd.Env = []string{"PATH=" + serveKubectl(t, c) + ":/usr/bin:/bin", "HOME=" + t.TempDir(), "TMPDIR=" + t.TempDir()}
	if kind == "local" {
		cmd.Args = append(cmd.Args, "--backend", "local")
	}
	progress, err := cmd.StderrPipe()
	must(t, err)
	must(t, cmd.Start())
	for lines := bufio.NewScanner(progress); lines.Scan(); {
		t.Log(lines.Text())
		switch {
		case !strings.HasPrefix(lines.Text(), "run 2/2"):
		case ending == "killed":
			time.Sleep(2 * time.Second) // the run has begun to write its files
			must(t, cmd.Process.Kill())
		case ending == "failed":
			c.mu.Lock()
			c.length = time.Hour
			c.mu.Unlock()
		}
	}
	if err := cmd.Wait(); (err == nil) != (ending == "finished") {
		t.Errorf("the command has ended with %v", err)
	}
}

// kubectlReply is a part of the output of a command, or its error.
type kubectlReply struct {
	Output []byte
	Error  string
}

type replyWriter struct{ *json.Encoder }

func (w replyWriter) Write(b []byte) (int, error) { return len(b), w.Encode(kubectlReply{Output: b}) }

// serveKubectl returns a directory with a program kubectl, whose commands the cluster answers.
// A connection carries a line with the arguments, and then standard input.
func serveKubectl(t *testing.T, cluster kubectl.Program) string {
	dir := t.TempDir()
	listener, err := net.Listen("unix", dir+"/s")
	must(t, err)
	t.Cleanup(func() { _ = listener.Close() })
	answer := func(conn net.Conn) {
		defer conn.Close()
		in, out := bufio.NewReader(conn), json.NewEncoder(conn)
		var args []string
		line, err := in.ReadBytes('\n')
		if err = errors.Join(err, json.Unmarshal(line, &args)); err == nil {
			_, err = cluster.Run(t.Context(), in, replyWriter{out}, args...)
		}
		if err != nil {
			_ = out.Encode(kubectlReply{Error: err.Error()}) // a killed kubectl gets no reply
		}
	}
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go answer(conn)
		}
	}()
	self, err := os.Executable()
	must(t, err)
	script := fmt.Sprintf("#!/bin/sh\nexec %q -test.run=TestRecordRelease -kubectl=%q -- \"$@\"\n", self, listener.Addr())
	must(t, os.WriteFile(dir+"/kubectl", []byte(script), 0o755))
	return dir
}

// actAsKubectl is the client of serveKubectl. It ends the process.
func actAsKubectl(t *testing.T) {
	conn, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: *kubectlSocket})
	must(t, err)
	must(t, json.NewEncoder(conn).Encode(flag.Args()))
	go func() {
		_, _ = io.Copy(conn, os.Stdin) // a command need not read its input
		_ = conn.CloseWrite()
	}()
	for replies := json.NewDecoder(conn); ; {
		var reply kubectlReply
		if replies.Decode(&reply) != nil {
			os.Exit(0)
		}
		if reply.Error != "" {
			fmt.Fprintln(os.Stderr, reply.Error)
			os.Exit(1)
		}
		_, err := os.Stdout.Write(reply.Output)
		must(t, err)
	}
}

// pack writes the files and links of a directory into an archive, without owners and times.
// It leaves out the PDF figures, which embed their fonts and which no program reads.
// It fails if a file has the path of the directory.
func pack(t *testing.T, dir, archive string) {
	var packed bytes.Buffer
	compressor, err := gzip.NewWriterLevel(&packed, gzip.BestCompression)
	must(t, err)
	w := tar.NewWriter(compressor)
	files := os.DirFS(dir)
	must(t, fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() || filepath.Ext(name) == ".pdf" {
			return err
		}
		if target, err := fs.ReadLink(files, name); err == nil {
			return w.WriteHeader(&tar.Header{Name: name, Typeflag: tar.TypeSymlink, Linkname: target})
		}
		info, err := entry.Info()
		must(t, err)
		content, err := fs.ReadFile(files, name)
		must(t, err)
		if bytes.Contains(content, []byte(filepath.Dir(dir))) {
			t.Fatalf("%s has a path of this machine", name)
		}
		must(t, w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content)), Mode: int64(info.Mode().Perm())}))
		_, err = w.Write(content)
		return err
	}))
	must(t, errors.Join(w.Close(), compressor.Close(), os.WriteFile(archive, packed.Bytes(), 0o644)))
}
