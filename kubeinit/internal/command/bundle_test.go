package command

import (
	"archive/tar"
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/testsupport/testwait"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/bundle"
)

// Programs that say what the real ones say.
const (
	fakeKubeadm = `#!/bin/sh
case "$*" in
"version -o short") echo v1.34.4 ;;
"config images list --kubernetes-version v1.34.4") printf '%s\n' registry.k8s.io/etcd:3.6.5-0 registry.k8s.io/pause:3.10.1 ;;
"config images list --kubernetes-version v1.34.4 --image-repository r.example/k8s") printf '%s\n' r.example/k8s/pause:3.10.1 ;;
*) exit 2 ;;
esac
`
	fakeKubelet    = "#!/bin/sh\necho Kubernetes v1.34.4\n"
	fakeKubectl    = "#!/bin/sh\necho Client Version: v1.34.4\n"
	fakeContainerd = "#!/bin/sh\necho containerd containerd.io 2.3.7 abc\n"
)

// writeFiles writes files below a new directory.
func writeFiles(t *testing.T, files map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, text := range files {
		file := filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(file, []byte(text), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func saved(t *testing.T, tags ...string) string {
	t.Helper()
	text, err := json.Marshal([]map[string]any{{"RepoTags": tags}})
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	err1 := w.WriteHeader(&tar.Header{Name: "manifest.json", Size: int64(len(text)), Mode: 0o644})
	_, err2 := w.Write(text)
	if err1 != nil || err2 != nil || w.Close() != nil {
		t.Fatal(err1, err2)
	}
	return b.String()
}

func kubernetes() map[string]string {
	return map[string]string{"kubeadm": fakeKubeadm, "kubelet": fakeKubelet, "kubectl": fakeKubectl}
}

func TestBundleIsMadeOfWhatIsGiven(t *testing.T) {
	files := kubernetes()
	for _, name := range []string{"containerd-shim-runc-v2", "ctr", "runc", "bridge", "cni/calico", "README"} {
		files[name] = "#!/bin/sh\n"
	}
	files["containerd"] = fakeContainerd
	dir := writeFiles(t, files)
	parts := writeFiles(t, map[string]string{
		"images/pause.tar": saved(t, "registry.k8s.io/pause:3.10.1"), "mine.tar": saved(t, "me/mine:1"),
		"conntrack_1.4.7-1_" + runtime.GOARCH + ".deb": "!<arch>\n", "netbase_6.4_all.deb": "!<arch>\n",
	})
	out := filepath.Join(t.TempDir(), "a.bundle")
	args := []string{
		"bundle", "create", "--version", "1.34.4", "--out", out, "--binaries", dir, "--image", parts + "/images", "--image", parts + "/mine.tar",
		"--deb", parts + "/conntrack_1.4.7-1_" + runtime.GOARCH + ".deb", "--deb", parts + "/netbase_6.4_all.deb",
	}
	said, problem := mustRun(t, cli.ExitDone, args...)
	for _, want := range []string{"Kubernetes v1.34.4 for " + runtime.GOARCH + ", containerd 2.3.7, 16 files", "the bundle lacks", "  registry.k8s.io/etcd:3.6.5-0\n"} {
		if !strings.Contains(said, want) {
			t.Errorf("no %q in\n%s", want, said)
		}
	}
	if strings.Contains(said, "registry.k8s.io/pause") {
		t.Errorf("an image that is there is missed:\n%s", said)
	}
	if !strings.Contains(problem, "left out: "+dir+"/README") {
		t.Errorf("what is left out is not said: %q", problem)
	}
	b, err := bundle.Open(out)
	if err != nil {
		t.Fatal(err)
	}
	var paths []string
	for _, f := range b.Files {
		paths = append(paths, f.Path)
	}
	want := []string{
		"bin/containerd", "bin/containerd-shim-runc-v2", "bin/ctr", "bin/kubeadm", "bin/kubectl", "bin/kubelet", "bin/runc", "cni/bridge", "cni/calico",
		"deb/conntrack_1.4.7-1_" + runtime.GOARCH + ".deb", "deb/netbase_6.4_all.deb", "image/mine.tar", "image/pause.tar",
		"unit/10-kubeadm.conf", "unit/containerd.service", "unit/kubelet.service",
	}
	if diff := cmp.Diff(want, paths); diff != "" {
		t.Errorf("files: -want +got:\n%s", diff)
	}
	first, _ := os.ReadFile(out)
	mustRun(t, cli.ExitDone, args...)
	if second, _ := os.ReadFile(out); !bytes.Equal(first, second) {
		t.Error("made again it differs")
	}
	left, err := os.ReadDir(filepath.Dir(out))
	if err != nil || len(left) != 1 {
		t.Errorf("left beside it: %v, %v", left, err)
	}
	said, _ = mustRun(t, cli.ExitDone, "bundle", "list", out)
	for _, want := range []string{", whole\n", "kubeadm ", "  docker.io/me/mine:1 (mine.tar)\n"} {
		if !strings.Contains(said, want) {
			t.Errorf("list: no %q in\n%s", want, said)
		}
	}
	said, _ = mustRun(t, cli.ExitDone, "bundle", "list", "--json", out)
	var m bundle.Manifest
	if err := json.Unmarshal([]byte(said), &m); err != nil || cmp.Diff(m, b.Manifest) != "" {
		t.Errorf("as JSON: %v\n%s", err, said)
	}
}

// publish serves programs as the official host does, and returns the arguments
// that lead there.
func publish(t *testing.T, programs map[string]string) []string {
	t.Helper()
	m := http.NewServeMux()
	for name, text := range programs {
		at := "/release/v1.34.4/bin/linux/" + runtime.GOARCH + "/" + name
		m.HandleFunc(at, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, text) })
		m.HandleFunc(at+".sha256", func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, "%x", sha256.Sum256([]byte(strings.TrimPrefix(text, "modified in transit"))))
		})
	}
	s := httptest.NewTLSServer(m)
	t.Cleanup(s.Close)
	ca := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw}), 0o600); err != nil {
		t.Fatal(err)
	}
	return []string{"--from", s.URL + "/release", "--ca", ca}
}

func TestMissingBinariesAreDownloaded(t *testing.T) {
	out := filepath.Join(t.TempDir(), "a.bundle")
	programs := kubernetes()
	args := append([]string{"bundle", "create", "--version", "v1.34.4", "--out", out}, publish(t, programs)...)
	_, problem := mustRun(t, cli.ExitDone, args...)
	if got := strings.Count(problem, "downloading https://127.0.0.1"); got != 3 {
		t.Errorf("%d downloads:\n%s", got, problem)
	}
	b, err := bundle.Open(out)
	if err != nil {
		t.Fatal(err)
	}
	for name, text := range programs {
		if f, ok := b.Find(bundle.Binary, name); !ok || f.SHA256 != fmt.Sprintf("%x", sha256.Sum256([]byte(text))) {
			t.Errorf("%s is not what was published: %+v", name, f)
		}
	}
	_, problem = mustRun(t, cli.ExitDone, append(args, "--binaries", writeFiles(t, map[string]string{"kubelet": fakeKubelet}))...)
	if strings.Contains(problem, "/kubelet") || strings.Count(problem, "downloading") != 2 {
		t.Errorf("with a kubelet of our own:\n%s", problem)
	}
}

func TestBundleIsNotMadeOfWhatDoesNotFit(t *testing.T) {
	testwait.Long(t)
	arm := "\x7fELF\x02\x01\x01" + strings.Repeat("\x00", 9) + "\x02\x00\xb7\x00\x01\x00\x00\x00" + strings.Repeat("\x00", 28) + "\x40\x00\x38\x00\x00\x00\x40\x00\x00\x00\x00\x00"
	with := func(name, text string) string {
		files := kubernetes()
		files[name] = text
		return writeFiles(t, files)
	}
	changed := kubernetes()
	changed["kubeadm"] = "modified in transit" + fakeKubeadm
	parts := writeFiles(t, map[string]string{
		"x.tar": "no archive", "conntrack.deb": "x", "conntrack_1_mips.deb": "x", "a/p.tar": saved(t, "a/b:1"), "b/p.tar": saved(t, "a/b:1"),
	})
	good := writeFiles(t, kubernetes())
	for _, tt := range []struct {
		name string
		code int
		args []string
		want string
	}{
		{"modified in transit", cli.ExitFailed, publish(t, changed), "but the published one is"},
		{"unknown CA", cli.ExitFailed, publish(t, kubernetes())[:2], "certificate"},
		{"no TLS", cli.ExitUsage, []string{"--from", "http://127.0.0.1:1/release"}, "https://"},
		{"another version", cli.ExitFailed, []string{"--binaries", with("kubelet", "#!/bin/sh\necho Kubernetes v1.34.40\n")}, `reports version "Kubernetes v1.34.40"`},
		{"half a runtime", cli.ExitFailed, []string{"--binaries", with("containerd", fakeContainerd)}, "lacks containerd-shim-runc-v2, ctr, runc"},
		{"another CPU architecture", cli.ExitFailed, []string{"--binaries", with("bridge", arm)}, "EM_AARCH64"},
		{"no archive", cli.ExitFailed, []string{"--binaries", good, "--image", parts + "/x.tar"}, "not an image archive"},
		{"no name of a package", cli.ExitFailed, []string{"--binaries", good, "--deb", parts + "/conntrack.deb"}, "want a name as dpkg gives it"},
		{"another architecture", cli.ExitFailed, []string{"--binaries", good, "--deb", parts + "/conntrack_1_mips.deb"}, "is for mips"},
		{"one name twice", cli.ExitFailed, []string{"--binaries", good, "--image", parts + "/a/p.tar", "--image", parts + "/b/p.tar"}, "the same name"},
		{"missing file", cli.ExitFailed, []string{"--binaries", good, "--image", parts + "/none.tar"}, "none.tar"},
		{"missing directory", cli.ExitFailed, []string{"--binaries", parts + "/none"}, "none"},
		{"unknown CPU architecture", cli.ExitUsage, []string{"--arch", "mips"}, "--arch mips"},
		{"version of nothing", cli.ExitUsage, []string{"--binaries", good, "--containerd-version", "2.3.7"}, "without a containerd"},
	} {
		if runtime.GOARCH == "arm64" && tt.name == "another CPU architecture" {
			continue
		}
		out := filepath.Join(t.TempDir(), "a.bundle")
		_, problem := mustRun(t, tt.code, append([]string{"bundle", "create", "--version", "1.34.4", "--out", out}, tt.args...)...)
		if !strings.Contains(problem, tt.want) {
			t.Errorf("%s: no %q in %q", tt.name, tt.want, problem)
		}
		if left, err := os.ReadDir(filepath.Dir(out)); err != nil || len(left) > 0 {
			t.Errorf("%s leaves %v, %v", tt.name, left, err)
		}
	}
	for _, version := range []string{"1.34", "1.33.0", "latest", ""} {
		mustRun(t, cli.ExitUsage, "bundle", "create", "--version", version, "--out", "x")
	}
	mustRun(t, cli.ExitUsage, "bundle", "create", "--version", "1.34.4")
}

func TestListFindsDamage(t *testing.T) {
	out := filepath.Join(t.TempDir(), "a.bundle")
	mustRun(t, cli.ExitDone, "bundle", "create", "--version", "1.34.4", "--out", out, "--binaries", writeFiles(t, kubernetes()))
	data, err := os.ReadFile(out)
	if err != nil {
		t.Fatal(err)
	}
	at := bytes.Index(data, []byte(fakeKubelet))
	if at < 0 {
		t.Fatal("the kubelet is not in it as it is")
	}
	data = slices.Clone(data)
	data[at] ^= 1
	if err := os.WriteFile(out, data, 0o600); err != nil {
		t.Fatal(err)
	}
	if _, problem := mustRun(t, cli.ExitFailed, "bundle", "list", out); !strings.Contains(problem, "bin/kubelet: sha256 is ") {
		t.Errorf("says %q", problem)
	}
}

// docker pull takes the images of the workstation's CPU architecture.
func TestBundleRefusesImagesOfAnotherArchitecture(t *testing.T) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for name, text := range map[string]string{
		"manifest.json": `[{"Config":"c.json","RepoTags":["registry.k8s.io/pause:3.10.1"]}]`,
		"c.json":        `{"architecture":"amd64","os":"linux"}`,
	} {
		_ = w.WriteHeader(&tar.Header{Name: name, Size: int64(len(text)), Mode: 0o644})
		_, _ = w.Write([]byte(text))
	}
	_ = w.Close()
	images := writeFiles(t, map[string]string{"pause.tar": b.String()})
	mustRun(t, cli.ExitFailed, "bundle", "create", "--version", "1.34.4", "--arch", "arm64", "--out", filepath.Join(t.TempDir(), "a.bundle"),
		"--binaries", writeFiles(t, kubernetes()), "--image", images)
}
