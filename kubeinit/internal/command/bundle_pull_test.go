package command

import (
	"bytes"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/registry"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// pushIndex pushes an image for amd64 and arm64, and returns the digest of its index and of each
// platform's layer.
func pushIndex(t *testing.T, ref string) (index v1.Hash, layers map[string]v1.Hash) {
	t.Helper()
	t.Setenv("DOCKER_CONFIG", t.TempDir())
	var all v1.ImageIndex = empty.Index
	layers = map[string]v1.Hash{}
	for _, arch := range []string{"amd64", "arm64"} {
		image := must(random.Image(4096, 1))
		config := must(image.ConfigFile())
		config.OS, config.Architecture = "linux", arch
		image = must(mutate.ConfigFile(image, config))
		layers[arch] = must(must(image.Layers())[0].Digest())
		all = mutate.AppendManifests(all, mutate.IndexAddendum{Add: image, Descriptor: v1.Descriptor{Platform: config.Platform()}})
	}
	if err := remote.WriteIndex(must(name.ParseReference(ref)), all); err != nil {
		t.Fatal(err)
	}
	return must(all.Digest()), layers
}

// pullArgs create a bundle whose kubeadm needs one image.
func pullArgs(t *testing.T, out, ref string) []string {
	t.Helper()
	programs := kubernetes()
	programs["kubeadm"] = strings.Replace(fakeKubeadm, "registry.k8s.io/etcd:3.6.5-0 registry.k8s.io/pause:3.10.1", ref, 1)
	return []string{"bundle", "create", "--version", "1.34.4", "--out", out, "--binaries", writeFiles(t, programs)}
}

func TestBundlePullsImagesForItsArchitecture(t *testing.T) {
	testwait.Long(t)
	var corrupt atomic.Int32 // so many layer downloads
	var layers map[string]v1.Hash
	images := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if corrupt.Load() > 0 && strings.HasSuffix(r.URL.Path, layers[runtime.GOARCH].Hex) {
			corrupt.Add(-1)
			good := httptest.NewRecorder()
			images.ServeHTTP(good, r)
			_, _ = w.Write(make([]byte, good.Body.Len()))
			return
		}
		images.ServeHTTP(w, r)
	}))
	defer server.Close()
	ref := server.Listener.Addr().String() + "/k8s/pause:3.10.1"
	_, layers = pushIndex(t, ref)
	out := filepath.Join(t.TempDir(), "a.bundle")
	args := pullArgs(t, out, ref)

	corrupt.Store(1)
	said, progress := mustRun(t, cli.ExitDone, append(args, "--pull")...)
	if !strings.Contains(said, "has all images") || !strings.Contains(progress, "layer 1 of 1") || !strings.Contains(progress, "retrying") {
		t.Errorf("output:\n%s%s", progress, said)
	}
	first := must(os.ReadFile(out))
	if mustRun(t, cli.ExitDone, append(args, "--pull")...); !bytes.Equal(first, must(os.ReadFile(out))) {
		t.Error("the bundle is not reproducible")
	}
	for arch := range layers {
		mustRun(t, cli.ExitDone, append(args, "--pull-image", ref, "--arch", arch)...)
		if got := must(bundle.Open(out)).Of(bundle.Image); len(got) != 1 || !slices.Equal(got[0].Images, []string{ref}) {
			t.Errorf("%s: images %+v", arch, got)
		}
		for other, layer := range layers {
			if has := bytes.Contains(must(os.ReadFile(out)), []byte("blobs/sha256/"+layer.Hex)); has != (other == arch) {
				t.Errorf("the bundle for %s has the layer for %s: %v", arch, other, has)
			}
		}
	}
	if _, problem := mustRun(t, cli.ExitFailed, append(args, "--pull-image", ref+"-typo")...); !strings.Contains(problem, "pull "+ref+"-typo") || strings.Contains(problem, "retrying") {
		t.Errorf("an unknown tag: %s", problem)
	}
}

func TestBundleWithoutPluginsSaysSo(t *testing.T) {
	said, _ := mustRun(t, cli.ExitDone, pullArgs(t, filepath.Join(t.TempDir(), "a.bundle"), "")...)
	if !strings.Contains(said, "lacks the CNI plug-ins bridge") {
		t.Errorf("output:\n%s", said)
	}
}
