package image

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"debug/elf"
	"encoding/binary"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/layout"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// program returns the headers of an ELF file with one segment.
func program(segment elf.ProgType, text string) []byte {
	h := elf.Header64{Type: uint16(elf.ET_EXEC), Machine: uint16(elf.EM_AARCH64), Version: 1, Phoff: 64, Phentsize: 56, Phnum: 1}
	copy(h.Ident[:], elf.ELFMAG+"\x02\x01\x01")
	b, _ := binary.Append(nil, binary.LittleEndian, h)
	b, _ = binary.Append(b, binary.LittleEndian, elf.Prog64{Type: uint32(segment)})
	return append(b, text...)
}

func newFile(t *testing.T, content []byte, mode os.FileMode) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "server")
	must(t, os.WriteFile(path, content, mode))
	return path
}

func load(t *testing.T, path string) (*Image, error) {
	t.Helper()
	s := new(Set)
	t.Cleanup(func() { must(t, s.Close()) })
	if err := s.Load("app", path); err != nil {
		return nil, err
	}
	return s.Images[0], nil
}

func mustLoad(t *testing.T, path string) *Image {
	t.Helper()
	i, err := load(t, path)
	must(t, err)
	return i
}

func TestDigestDependsOnlyOnContent(t *testing.T) {
	first, second := newFile(t, program(elf.PT_LOAD, "1"), 0o755), newFile(t, program(elf.PT_LOAD, "1"), 0o700)
	other := newFile(t, program(elf.PT_LOAD, "2"), 0o755)
	must(t, os.Chtimes(second, time.Time{}, time.Unix(1, 0)))
	for kind, path := range map[string]func(string) string{"program": filepath.Clean, "directory": filepath.Dir} {
		if a, b, c := mustLoad(t, path(first)).Digest(), mustLoad(t, path(second)).Digest(), mustLoad(t, path(other)).Digest(); a != b || a == c {
			t.Errorf("%s: got %s, %s for a copy and %s for another build", kind, a, b, c)
		}
	}
	// Archives record this digest, so a later version must make the same image of the same program.
	if got, want := mustLoad(t, first).Digest(), "sha256:b975bd71d33f598d142c29571880ead7231b5008b5d9a2c32d2e4ba702a48f95"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestWrittenImageKeepsItsDigestAndIsThatOfDockerSave(t *testing.T) {
	i := mustLoad(t, newFile(t, program(elf.PT_LOAD, ""), 0o755))
	var b bytes.Buffer
	must(t, i.Write(&b, "localhost/app:1"))
	path := newFile(t, b.Bytes(), 0o644)
	if got := mustLoad(t, path).Digest(); got != i.Digest() {
		t.Errorf("got %s, want %s", got, i.Digest())
	}
	read, err := tarball.ImageFromPath(path, nil)
	must(t, err)
	config, err := read.ConfigFile()
	must(t, err)
	if config.Architecture != "arm64" || len(config.Config.Entrypoint) != 1 || config.Config.Entrypoint[0] != "/server" {
		t.Errorf("got %+v", config)
	}
}

func newImage(t *testing.T, system, architecture string) v1.Image {
	t.Helper()
	i, err := random.Image(100, 2)
	must(t, err)
	config, err := i.ConfigFile()
	must(t, err)
	config.OS, config.Architecture = system, architecture
	i, err = mutate.ConfigFile(i, config)
	must(t, err)
	return i
}

// layoutOf packs an OCI layout whose index.json names an index of the images, as docker save does since version 25.
func layoutOf(t *testing.T, images ...v1.Image) []byte {
	t.Helper()
	var index v1.ImageIndex = empty.Index
	for _, i := range images {
		index = mutate.AppendManifests(index, mutate.IndexAddendum{Add: i})
	}
	dir := t.TempDir()
	_, err := layout.Write(dir, mutate.AppendManifests(empty.Index, mutate.IndexAddendum{Add: index}))
	must(t, err)
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	must(t, w.AddFS(os.DirFS(dir)))
	must(t, w.Close())
	return b.Bytes()
}

func TestTarArchivesOfOtherPrograms(t *testing.T) {
	original := newImage(t, "linux", "amd64")
	digest, err := original.Digest()
	must(t, err)
	if got := mustLoad(t, newFile(t, layoutOf(t, original, newImage(t, "unknown", "unknown")), 0o644)); got.Digest() != digest.String() || len(got.blobs) != 4 {
		t.Errorf("with an attestation: got %s with %d blobs, want %s", got.Digest(), len(got.blobs), digest)
	}
	if got := mustLoad(t, newFile(t, layoutOf(t, original, newImage(t, "linux", "arm64")), 0o644)); !got.root.MediaType.IsIndex() || len(got.blobs) != 9 {
		t.Errorf("two architectures: got %s with %d blobs", got.root.MediaType, len(got.blobs))
	}
	var saved bytes.Buffer
	compressor := gzip.NewWriter(&saved)
	must(t, tarball.Write(name.MustParseReference("app:1"), original, compressor))
	must(t, compressor.Close())
	got := mustLoad(t, newFile(t, saved.Bytes(), 0o644))
	var m document
	must(t, readJSON(got.store, got.root, &m))
	want, err := original.Manifest()
	must(t, err)
	if m.Config.Digest != want.Config.Digest || len(m.Layers) != 2 || m.Layers[1].Digest != want.Layers[1].Digest || !strings.HasSuffix(string(m.Layers[1].MediaType), "gzip") {
		t.Errorf("docker save: got %+v, want %+v", m, want)
	}
}

func TestBadSourcesAreRefused(t *testing.T) {
	i := newImage(t, "linux", "amd64")
	whole := layoutOf(t, i)
	layers, err := i.Layers()
	must(t, err)
	r, err := layers[0].Compressed()
	must(t, err)
	layer, err := io.ReadAll(r)
	must(t, err)
	foreign, err := mutate.Append(i, mutate.Addendum{Layer: layers[0], URLs: []string{"http://layers.invalid/"}})
	must(t, err)
	text, err := json.Marshal(strings.Repeat("text", 200))
	must(t, err)
	for want, path := range map[string]string{
		"linked dynamically":             newFile(t, program(elf.PT_INTERP, ""), 0o755),
		"want an image from docker save": newFile(t, text, 0o755),
		"a static Linux program":         newFile(t, []byte("#!/bin/sh\n"), 0o755),
		"no executable Linux program":    t.TempDir(),
		"unexpected EOF":                 newFile(t, whole[:bytes.Index(whole, layer)+10], 0o644),
		"missing or damaged":             newFile(t, bytes.Replace(whole, layer, make([]byte, len(layer)), 1), 0o644),
		"several images for linux/amd64": newFile(t, layoutOf(t, i, newImage(t, "linux", "amd64")), 0o644),
		"no whole image for Linux":       newFile(t, layoutOf(t, newImage(t, "windows", "amd64")), 0o644),
		"other URLs":                     newFile(t, layoutOf(t, foreign), 0o644),
	} {
		if _, err := load(t, path); err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), path) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	full := Set{size: MaxSize}
	defer full.Close()
	if err := full.Read("app", bytes.NewReader(whole)); err == nil || !strings.Contains(err.Error(), "too large") {
		t.Errorf("beyond MaxSize: got %v", err)
	}
}
