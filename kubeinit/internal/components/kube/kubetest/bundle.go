package kubetest

import (
	"archive/tar"
	"bytes"
	"io"
	"strings"
	"testing"

	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
)

// NewBundle returns a bundle with a file of each kind, and with all binaries of the container runtime.
func NewBundle(t *testing.T) *bundle.Bundle {
	t.Helper()
	var images bytes.Buffer
	w := tar.NewWriter(&images)
	const index = `[{"RepoTags":["registry.k8s.io/pause:3.10.1"]}]`
	if err := w.WriteHeader(&tar.Header{Name: "manifest.json", Size: int64(len(index)), Mode: 0o644}); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(w, index); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	var sources []bundle.Source
	add := func(k bundle.Kind, name, content string) {
		sources = append(sources, bundle.Source{Kind: k, Name: name, Open: func() (io.ReadCloser, error) {
			return io.NopCloser(strings.NewReader(content)), nil
		}})
	}
	for _, name := range bundle.Names(bundle.Binary) {
		add(bundle.Binary, name, "program "+name)
	}
	for name, text := range bundle.Units {
		add(bundle.Unit, name, text)
	}
	add(bundle.Plugin, "bridge", "plug-in")
	add(bundle.Deb, "conntrack_1.4.7-1_amd64.deb", "package")
	add(bundle.Image, "base.tar", images.String())
	var out bytes.Buffer
	if _, err := bundle.Write(&out, bundle.Manifest{Kubernetes: "v1.34.4", Arch: "amd64", Containerd: "1.6.20"}, sources); err != nil {
		t.Fatal(err)
	}
	b, err := bundle.New(bytes.NewReader(out.Bytes()), int64(out.Len()))
	if err != nil {
		t.Fatal(err)
	}
	return b
}
