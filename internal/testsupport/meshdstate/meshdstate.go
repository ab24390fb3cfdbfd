// Package meshdstate has the state directories that the meshd of each release has written, for the tests that open them.
// "make record-state" records a release with lab/recordstate. A recording is compressed JSON, which
// "zcat FILE | jq" shows. Its keys were made for the recording, and protect nothing.
package meshdstate

import (
	"bytes"
	"compress/gzip"
	"embed"
	"encoding/json"
	"errors"
	"io"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
)

//go:embed testdata
var recordings embed.FS

// Suffix follows the number of the release in the name of a recording.
const Suffix = ".json.gz"

// RecordedDir is the directory in which the files were, on a host of the laboratory.
const RecordedDir = "/run/netlab"

// The entries of Gateway.Files that every gateway has.
const (
	ConfigFile = "meshd.yaml"
	StateDir   = "state"
)

// The entries of Gateway.Files that meshd backup has written, at a gateway that was stopped.
const (
	BackupFile = "backup.age"
	BackupKey  = "backup.key"
)

// Gateway is the disk of one gateway at one moment, and what the release has said about that gateway.
type Gateway struct {
	Name string `json:"name"`
	// Time is when the files were read. A test sets its clock to that time, because certificates and tickets expire.
	Time time.Time `json:"time"`
	// Files are the configuration with the files that it names, and the state directory.
	Files map[string][]byte `json:"files"`
	// Answers are the responses of the control socket, by the path of their GET request.
	Answers map[string]json.RawMessage `json:"answers"`
}

// Write writes the gateways of one release as a recording.
func Write(w io.Writer, gateways []Gateway) error {
	compressed := gzip.NewWriter(w)
	return errors.Join(json.NewEncoder(compressed).Encode(gateways), compressed.Close())
}

// releases returns the numbers of the recorded releases.
func releases() (numbers []string) {
	files, _ := fs.Glob(recordings, "testdata/*"+Suffix) // the pattern is valid
	for _, file := range files {
		numbers = append(numbers, strings.TrimSuffix(path.Base(file), Suffix))
	}
	return numbers
}

func read(release string) (gateways []Gateway, _ error) {
	file, err := recordings.Open("testdata/" + release + Suffix)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	text, err := gzip.NewReader(file)
	if err != nil {
		return nil, err
	}
	err = json.NewDecoder(text).Decode(&gateways)
	return gateways, err
}

// Reader is a package that has a test of its files in the state directory.
type Reader string

// The readers. The test of Daemon opens a whole gateway, and must read every file that no other reader claims.
const (
	Daemon    Reader = "daemon"
	Attach    Reader = "attach"
	Hostnet   Reader = "hostnet"
	Router    Reader = "router"
	Connsync  Reader = "connsync"
	Failover  Reader = "failover"
	Reconcile Reader = "reconcile"
)

// claims has the files that only a gateway with an interface or with running peers reads.
var claims = map[Reader][]string{
	Attach:    {"attached", "attached-peers", "openvpn-*.leases", "openvpn-*.time", "wireguard-*.key"},
	Hostnet:   {"hostnet.journal", "hostnet-*.journal"},
	Router:    {"hostnet.interface", "hostnet.killswitch", "hostnet.protection"},
	Connsync:  {"flows"},
	Failover:  {"handed-over"},
	Reconcile: {"protected"},
}

func readerOf(name string) Reader {
	for reader, patterns := range claims {
		for _, pattern := range patterns {
			if matches, _ := path.Match(pattern, name); matches { // the patterns are valid
				return reader
			}
		}
	}
	return Daemon
}

// StateFiles returns the names of the files in the state directory that a reader has to read.
func (g Gateway) StateFiles(reader Reader) (names []string) {
	for _, file := range slices.Sorted(maps.Keys(g.Files)) {
		if name, found := strings.CutPrefix(file, StateDir+"/"); found && readerOf(name) == reader {
			names = append(names, name)
		}
	}
	return names
}

// Content returns a file of the state directory as a store loads it, which is without the line that has its checksum.
func (g Gateway) Content(name string) []byte {
	_, content, _ := bytes.Cut(g.Files[StateDir+"/"+name], []byte("\n"))
	return content
}

// Answer decodes the response for a path into v. The test fails if the release had no such response.
func (g Gateway) Answer(t *testing.T, path string, v any) {
	t.Helper()
	if err := json.Unmarshal(g.Answers[path], v); err != nil {
		t.Fatalf("the recorded answer to %s: %v", path, err)
	}
}

// Each runs a subtest for each recorded gateway that has files of a reader. dir has a copy of all files of that gateway.
func Each(t *testing.T, reader Reader, test func(t *testing.T, g Gateway, dir string)) {
	t.Helper()
	Where(t, func(g Gateway) bool { return len(g.StateFiles(reader)) > 0 }, test)
}

// Where is Each for the gateways for which has is true. The test fails if there is none.
func Where(t *testing.T, has func(Gateway) bool, test func(t *testing.T, g Gateway, dir string)) {
	t.Helper()
	found := false
	for _, release := range releases() {
		gateways, err := read(release)
		if err != nil {
			t.Fatalf("recording of %s: %v", release, err)
		}
		for _, g := range gateways {
			if has(g) {
				found = true
				t.Run(release+"/"+g.Name, func(t *testing.T) { test(t, g, g.extract(t)) })
			}
		}
	}
	if !found {
		t.Fatal("no recording has the files of this test")
	}
}

func (g Gateway) extract(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	for name, content := range g.Files {
		file := filepath.Join(dir, name)
		if err := errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), os.WriteFile(file, content, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}
