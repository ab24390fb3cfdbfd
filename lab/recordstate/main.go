// Recordstate runs the meshd of a release in network namespaces, uses every feature of that release that leaves a file in
// the state directory, and records the files together with the answers of the control socket. Package meshdstate gives the
// recordings to the tests whose names begin with TestStored.
//
//	make record-state [RELEASE=NUMBER]
//
// When a release stores something new, add a step to steps.go before you record that release.
package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/planetmesh/planetmesh/internal/testsupport/meshdstate"
	"github.com/planetmesh/planetmesh/internal/version"
	"github.com/planetmesh/planetmesh/lab/meshlab"
	"github.com/planetmesh/planetmesh/lab/netlab"
)

// requests are the paths whose answers describe stored state. A release or a gateway that lacks one refuses it.
var requests = []string{
	"/v1/status", "/v1/routesets", "/v1/peerkeys", "/v1/tickets", "/v1/grants", "/v1/audit", "/v1/policy", "/v1/document", "/v1/file",
}

func main() {
	release := flag.String("release", version.Number, "`NUMBER` of the release whose meshd runs")
	dir := flag.String("out", "internal/testsupport/meshdstate/testdata", "`directory` of the recordings")
	meshlab.Main("recordstate", func(ctx context.Context, meshd string, out io.Writer) error {
		if _, err := parseRelease(*release); err != nil {
			return fmt.Errorf("-release %q: want the number of a release, without -dev: %w", *release, err)
		}
		file := *dir + "/" + *release + meshdstate.Suffix
		if _, err := os.Stat(file); err == nil {
			return fmt.Errorf("%s exists; delete it to record the release again", file)
		}
		gateways, err := record(ctx, meshd, *release)
		if err != nil {
			return err
		}
		var recording bytes.Buffer
		if err := meshdstate.Write(&recording, gateways); err != nil {
			return err
		}
		if err := os.WriteFile(file, recording.Bytes(), 0o644); err != nil {
			return err
		}
		fmt.Fprintf(out, "recordstate: %s has %d state directories in %d bytes\n", file, len(gateways), recording.Len())
		return nil
	})
}

func parseRelease(text string) ([]int, error) {
	n := make([]int, 3)
	_, err := fmt.Sscanf(text, "%d.%d.%d\n", &n[0], &n[1], &n[2])
	return n, err
}

// recorder drives one mesh. After its first error, its methods do nothing.
type recorder struct {
	lab      *meshlab.Lab
	release  string
	gateways []meshdstate.Gateway
	sockets  []io.Closer
	err      error
}

func record(ctx context.Context, meshd, release string) ([]meshdstate.Gateway, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	var topology netlab.Topology
	for i, host := range []string{zurich, lima, oslo, gone, branch} {
		meshlab.AddHost(&topology, host, fmt.Sprintf("wan wan0 203.0.113.%d/24", i+1), fmt.Sprintf("%s lan0 10.%d.0.1/24", host, i+1))
	}
	meshlab.AddHost(&topology, standby, "wan wan0 203.0.113.9/24", oslo+" lan0 10.3.0.2/24")
	lab, err := meshlab.Start(ctx, topology, meshd)
	if err != nil {
		return nil, err
	}
	r := &recorder{lab: lab, release: release}
	if r.steps(ctx); r.err != nil {
		r.err = errors.Join(r.err, lab.Logs())
	}
	for _, socket := range r.sockets {
		r.err = errors.Join(r.err, socket.Close())
	}
	return r.gateways, errors.Join(r.err, lab.Close())
}

// since reports whether the recorded release is the given release or a later one.
func (r *recorder) since(release string) bool {
	recorded, _ := parseRelease(r.release) // main has checked it
	first, _ := parseRelease(release)      // a constant
	return slices.Compare(recorded, first) >= 0
}

// from returns text if the recorded release is the given release or a later one.
func (r *recorder) from(release, text string) string {
	if !r.since(release) {
		return ""
	}
	return text
}

func (r *recorder) do(step func() error) {
	if r.err == nil {
		r.err = step()
	}
}

// shell returns the arguments of sh for a script in which meshd is the program of the release.
func (r *recorder) shell(script string) []string {
	return []string{"-ec", `umask 077; meshd() { "$0" "$@"; }; ` + script, r.lab.Program()}
}

func (r *recorder) run(ctx context.Context, host, script string) (out string) {
	r.do(func() (err error) {
		out, err = r.lab.World().Host(host).Run(ctx, "sh", r.shell(script)...)
		return err
	})
	return out
}

// await repeats a script until it succeeds.
func (r *recorder) await(ctx context.Context, host, script string) {
	r.do(func() error {
		ctx, cancel := context.WithTimeout(ctx, 90*time.Second)
		defer cancel()
		return meshlab.Await(ctx, func() error {
			_, err := r.lab.World().Host(host).Run(ctx, "sh", r.shell(script)...)
			return err
		})
	})
}

// background starts a script that ends with the laboratory.
func (r *recorder) background(ctx context.Context, host, script string) {
	r.do(func() error {
		_, err := r.lab.World().Host(host).Start(ctx, "sh", r.shell(script)...)
		return err
	})
}

func (r *recorder) write(host, name, text string) {
	r.do(func() error { return r.lab.World().Host(host).WriteFile(name, []byte(text), 0o600) })
}

func (r *recorder) start(ctx context.Context, host, config string) {
	r.write(host, meshdstate.ConfigFile, config)
	r.do(func() error { return r.lab.Run(ctx, host, "--config", meshdstate.ConfigFile) })
}

func (r *recorder) stop(ctx context.Context, host string) {
	r.do(func() error { return r.lab.Stop(ctx, host) })
}

func (r *recorder) signal(host string, signal syscall.Signal) {
	r.do(func() error { return r.lab.Process(host).Signal(signal) })
}

func (r *recorder) answers(ctx context.Context, host string) map[string]json.RawMessage {
	answers := make(map[string]json.RawMessage)
	for _, path := range requests {
		r.do(func() error {
			var answer json.RawMessage
			err := r.lab.Get(ctx, host, path, &answer)
			if errors.Is(err, meshlab.ErrRefused) {
				return nil
			}
			answers[path] = answer
			return err
		})
	}
	return answers
}

// files reads the disk of a host, whose meshd must be stopped or frozen. It leaves out the locks, which have no content.
func (r *recorder) files(ctx context.Context, host string) map[string][]byte {
	files := make(map[string][]byte)
	for name := range strings.FieldsSeq(r.run(ctx, host, `find . -type f ! -name '*lock' -printf '%P\n'`)) {
		r.do(func() (err error) {
			files[name], err = r.lab.World().Host(host).ReadFile(name)
			return err
		})
	}
	return files
}

// crashFiles returns the files that a power cut would leave on a host. Its meshd then goes on.
func (r *recorder) crashFiles(ctx context.Context, host string) map[string][]byte {
	r.signal(host, syscall.SIGSTOP)
	defer r.signal(host, syscall.SIGCONT)
	return r.files(ctx, host)
}

func (r *recorder) keep(name string, files map[string][]byte, answers map[string]json.RawMessage) {
	r.gateways = append(r.gateways, meshdstate.Gateway{Name: name, Time: time.Now().UTC(), Files: files, Answers: answers})
}
