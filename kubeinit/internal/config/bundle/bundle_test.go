package bundle

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func source(k Kind, name, content string) Source {
	return Source{Kind: k, Name: name, Open: func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(content)), nil }}
}

// member is an entry of a tar archive.
type member struct{ name, content string }

func archive(t testing.TB, members ...member) string {
	t.Helper()
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, m := range members {
		if err := w.WriteHeader(&tar.Header{Name: m.name, Size: int64(len(m.content)), Mode: 0o644}); err != nil {
			t.Fatal(err)
		}
		if _, err := io.WriteString(w, m.content); err != nil {
			t.Fatal(err)
		}
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	return b.String()
}

const dockerIndex = `[{"Config":"c.json","RepoTags":["registry.k8s.io/pause:3.10.1","busybox"],"Layers":[]}]`

func sources(t testing.TB) []Source {
	return []Source{
		source(Unit, KubeletUnit, Units[KubeletUnit]),
		source(Image, "base.tar", archive(t, member{"c.json", "{}"}, member{"manifest.json", dockerIndex})),
		source(Binary, "kubelet", "the kubelet"),
		source(Binary, "kubectl", strings.Repeat("k", 2*blockSize)),
		source(Binary, "kubeadm", ""),
		source(Plugin, "bridge", "a bridge"),
		source(Deb, "conntrack_1%3a1.4.7-1+b2_amd64.deb", "!<arch>"),
	}
}

var about = Manifest{Kubernetes: "v1.34.4", Arch: "amd64"}

func mustWrite(t testing.TB, about Manifest, s []Source) []byte {
	t.Helper()
	var b bytes.Buffer
	if _, err := Write(&b, about, s); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func open(data []byte) (*Bundle, error) { return New(bytes.NewReader(data), int64(len(data))) }

func TestBundleRoundTrip(t *testing.T) {
	want := map[string]string{}
	for _, s := range sources(t) {
		r, _ := s.Open()
		text, _ := io.ReadAll(r)
		want[string(s.Kind)+" "+s.Name] = string(text)
	}
	file := filepath.Join(t.TempDir(), "a.bundle")
	if err := os.WriteFile(file, mustWrite(t, about, sources(t)), 0o600); err != nil {
		t.Fatal(err)
	}
	b, err := Open(file)
	if err != nil {
		t.Fatal(err)
	}
	got := map[string]string{}
	for _, f := range b.Files {
		r, err := b.Content(f)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(r)
		if err != nil {
			t.Fatal(err)
		}
		if err := r.Close(); err != nil {
			t.Error(err)
		}
		if sum := sha256.Sum256(text); hex.EncodeToString(sum[:]) != f.SHA256 {
			t.Errorf("%s has another digest", f.Path)
		}
		got[string(f.Kind)+" "+f.Name()] = string(text)
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("-want +got:\n%s", diff)
	}
	if diff := cmp.Diff([]string{"docker.io/library/busybox:latest", "registry.k8s.io/pause:3.10.1"}, b.Of(Image)[0].Images); diff != "" {
		t.Errorf("images: -want +got:\n%s", diff)
	}
	if _, err := b.Content(File{Path: "bin/runc"}); err == nil {
		t.Error("content of a file that is not there")
	}
}

func TestSameFilesMakeTheSameBundle(t *testing.T) {
	first, reversed := sources(t), sources(t)
	slices.Reverse(reversed)
	a := mustWrite(t, about, first)
	if !bytes.Equal(a, mustWrite(t, about, reversed)) {
		t.Error("another order of sources makes another bundle")
	}
}

func TestOrdinaryToolsCanVerifyABundle(t *testing.T) {
	dir := t.TempDir()
	for _, args := range [][]string{{"tar", "-xf", "-"}, {"sha256sum", "--strict", "-c", "SHA256SUMS"}} {
		c := exec.CommandContext(t.Context(), args[0], args[1:]...)
		c.Dir, c.Stdin = dir, bytes.NewReader(mustWrite(t, about, sources(t)))
		if out, err := c.CombinedOutput(); err != nil {
			t.Errorf("%q: %v\n%s", args, err, out)
		}
	}
}

func TestWrongSourcesAreRefused(t *testing.T) {
	for _, tt := range []struct {
		name  string
		about Manifest
		add   []Source
		want  string
	}{
		{"twice", about, []Source{source(Binary, "kubeadm", "another")}, "duplicate"},
		{"path", about, []Source{source(Plugin, "../../etc/passwd", "x")}, "invalid path for a cni"},
		{"absolute", about, []Source{source(Plugin, "/etc/passwd", "x")}, "invalid path for a cni"},
		{"option", about, []Source{source(Plugin, "-rf", "x")}, "invalid path for a cni"},
		{"dots", about, []Source{source(Plugin, "..", "x")}, "invalid path for a cni"},
		{"long", about, []Source{source(Plugin, strings.Repeat("x", 200), "x")}, "invalid path for a cni"},
		{"unknown program", about, []Source{source(Binary, "bash", "x")}, "unknown binary"},
		{"unknown unit", about, []Source{source(Unit, "evil.service", "x")}, "unknown unit"},
		{"unknown kind", about, []Source{source("shell", "x", "x")}, "unknown kind"},
		{"no images", about, []Source{source(Image, "x.tar", "not a tar archive, though it is long enough"+strings.Repeat(" ", 1000))}, "not an image archive"},
		{"version", Manifest{Kubernetes: "1.34", Arch: "amd64"}, nil, "want one like v1.37.2"},
		{"no architecture", Manifest{Kubernetes: "v1.34.4"}, nil, "architecture"},
		{"containerd without version", about, []Source{source(Binary, "containerd", "x")}, "without its version"},
		{"version without containerd", Manifest{Kubernetes: "v1.34.4", Arch: "amd64", Containerd: "2.3.7"}, nil, "without containerd"},
	} {
		_, err := Write(io.Discard, tt.about, append(sources(t), tt.add...))
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want an error with %q", tt.name, err, tt.want)
		}
	}
	if _, err := Write(io.Discard, about, sources(t)[:3]); err == nil || !strings.Contains(err.Error(), "no kubectl") {
		t.Errorf("without kubectl: %v", err)
	}
}

func TestFileThatChangesWhileItIsBundledIsRefused(t *testing.T) {
	for _, second := range []string{"changed", "con", "longer than before"} {
		times := 0
		s := Source{Kind: Plugin, Name: "bridge", Open: func() (io.ReadCloser, error) {
			times++
			return io.NopCloser(strings.NewReader([]string{"", "content", second}[min(times, 2)])), nil
		}}
		all := slices.DeleteFunc(sources(t), func(s Source) bool { return s.Kind == Plugin })
		_, err := Write(io.Discard, about, append(all, s))
		if err == nil || !strings.Contains(err.Error(), "another process is changing") {
			t.Errorf("%q: got %v", second, err)
		}
	}
}

// forge writes a bundle whose manifest and members are anything.
func forge(t testing.TB, text []byte, members ...*tar.Header) []byte {
	t.Helper()
	var b bytes.Buffer
	if err := writeEntry(&b, manifestFile, int64(len(text)), 0o644, bytes.NewReader(text)); err != nil {
		t.Fatal(err)
	}
	for _, h := range members {
		h.Format = tar.FormatUSTAR
		w := tar.NewWriter(&b)
		if err := w.WriteHeader(h); err != nil {
			t.Fatal(err)
		}
		if h.Typeflag == tar.TypeReg {
			if _, err := w.Write(bytes.Repeat([]byte("x"), int(h.Size))); err != nil {
				t.Fatal(err)
			}
		}
		if err := w.Flush(); err != nil {
			t.Fatal(err)
		}
	}
	if m, err := decodeManifest(text); err == nil {
		sums := m.sums(text)
		if err := writeEntry(&b, sumsFile, int64(len(sums)), 0o644, bytes.NewReader(sums)); err != nil {
			t.Fatal(err)
		}
	}
	b.Write(make([]byte, endMarkerSize))
	return b.Bytes()
}

// three is a manifest of the least that a bundle has, each file being "x".
func three() Manifest {
	sum := sha256.Sum256([]byte("x"))
	m := Manifest{Format: formatVersion, Kubernetes: "v1.34.4", Arch: "amd64"}
	for _, name := range Required {
		m.Files = append(m.Files, File{Path: "bin/" + name, Kind: Binary, Size: 1, SHA256: hex.EncodeToString(sum[:]), Mode: 0o755})
	}
	return m
}

func mustEncode(t testing.TB, m Manifest) []byte {
	t.Helper()
	text, err := m.encode()
	if err != nil {
		t.Fatal(err)
	}
	return text
}

func entry(name string) *tar.Header {
	return &tar.Header{Typeflag: tar.TypeReg, Name: name, Size: 1, Mode: 0o755}
}

func TestForgedBundlesAreRefused(t *testing.T) {
	good := mustEncode(t, three())
	if _, err := open(forge(t, good, entry("bin/kubeadm"), entry("bin/kubectl"), entry("bin/kubelet"))); err != nil {
		t.Fatalf("the genuine one: %v", err)
	}
	link := func(kind byte) *tar.Header {
		return &tar.Header{Typeflag: kind, Name: "bin/kubectl", Linkname: "/etc/shadow", Mode: 0o755}
	}
	with := func(change func(h *tar.Header)) *tar.Header {
		h := entry("bin/kubectl")
		change(h)
		return h
	}
	for _, tt := range []struct {
		name   string
		second []*tar.Header // in the place of kubectl
		want   string
	}{
		{"symbolic link", []*tar.Header{link(tar.TypeSymlink)}, "not a regular file"},
		{"hard link", []*tar.Header{link(tar.TypeLink)}, "not a regular file"},
		{"device", []*tar.Header{link(tar.TypeChar)}, "not a regular file"},
		{"missing", nil, "expected bin/kubectl"},
		{"twice", []*tar.Header{entry("bin/kubectl"), entry("bin/kubectl")}, "expected bin/kubelet"},
		{"not in the manifest", []*tar.Header{entry("bin/kubectl"), entry("bin/runc")}, `found "bin/runc"`},
		{"traversal", []*tar.Header{entry("../../etc/passwd")}, `found "../../etc/passwd"`},
		{"absolute", []*tar.Header{entry("/etc/passwd")}, `found "/etc/passwd"`},
		{"too big", []*tar.Header{with(func(h *tar.Header) { h.Size = 2 })}, "has 2 bytes"},
		{"setuid", []*tar.Header{with(func(h *tar.Header) { h.Mode = 0o4755 })}, "its header"},
		{"owner", []*tar.Header{with(func(h *tar.Header) { h.Uname = "root" })}, "its header"},
	} {
		members := append(append([]*tar.Header{entry("bin/kubeadm")}, tt.second...), entry("bin/kubelet"))
		_, err := open(forge(t, good, members...))
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want an error with %q", tt.name, err, tt.want)
		}
	}
	_, err := open(forge(t, good, entry("bin/kubeadm"), entry("bin/kubectl"), entry("bin/kubelet"), entry("bin/runc")))
	if err == nil || !strings.Contains(err.Error(), `"bin/runc" is not in the manifest`) {
		t.Errorf("one more file: %v", err)
	}
	_, err = open(forge(t, good, entry("bin/kubeadm"), entry("bin/kubectl")))
	if err == nil || !strings.Contains(err.Error(), "expected bin/kubelet") {
		t.Errorf("one less: %v", err)
	}
}

func TestForgedManifestsAreRefused(t *testing.T) {
	change := func(f func(m *Manifest)) []byte {
		m := three()
		f(&m)
		return mustEncode(t, m)
	}
	good := string(mustEncode(t, three()))
	for _, tt := range []struct {
		name string
		text []byte
		want string
	}{
		{"path", change(func(m *Manifest) { m.Files[0].Path = "bin/../../etc/passwd" }), "invalid path for a binary"},
		{"folder of another kind", change(func(m *Manifest) { m.Files[0].Path = "cni/kubeadm" }), "invalid path for a binary"},
		{"twice", change(func(m *Manifest) { m.Files = slices.Insert(m.Files, 1, m.Files[0]) }), "duplicate"},
		{"order", change(func(m *Manifest) { m.Files[0], m.Files[1] = m.Files[1], m.Files[0] }), "out of order"},
		{"kind", change(func(m *Manifest) { m.Files[0].Kind = "script" }), "unknown kind"},
		{"mode", change(func(m *Manifest) { m.Files[0].Mode = 0o4755 }), "mode"},
		{"negative size", change(func(m *Manifest) { m.Files[0].Size = -1 }), "size -1"},
		{"huge size", change(func(m *Manifest) { m.Files[0].Size = 1 << 60 }), "size"},
		{"digest", change(func(m *Manifest) { m.Files[0].SHA256 = strings.Repeat("g", 64) }), "sha256"},
		{"short digest", change(func(m *Manifest) { m.Files[0].SHA256 = "ab" }), "sha256"},
		{"big letters", change(func(m *Manifest) { m.Files[0].SHA256 = strings.Repeat("AB", 32) }), "sha256"},
		{"images of a program", change(func(m *Manifest) { m.Files[0].Images = []string{"a.io/b:c"} }), "names of images"},
		{"no files", change(func(m *Manifest) { m.Files = nil }), "no kubeadm"},
		{"format", change(func(m *Manifest) { m.Format = 2 }), "format 2: this kubeinit reads 1"},
		{"too many files", change(func(m *Manifest) { m.Files = make([]File, maxFiles+1) }), "files: want at most"},
		{"unknown key", []byte(strings.Replace(good, `"arch"`, `"x": 1, "arch"`, 1)), "not as kubeinit"},
		{"key twice", []byte(strings.Replace(good, `"arch"`, `"arch": "arm64", "arch"`, 1)), "not as kubeinit"},
		{"key in other letters", []byte(strings.Replace(good, `"arch"`, `"ARCH"`, 1)), "not as kubeinit"},
		{"more behind it", append([]byte(good), '{', '}'), "manifest"},
		{"no JSON", []byte("hello"), "manifest"},
		{"too long", bytes.Repeat([]byte(" "), maxManifest+1), "want at most"},
	} {
		_, err := open(forge(t, tt.text, entry("bin/kubeadm"), entry("bin/kubectl"), entry("bin/kubelet")))
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want an error with %q", tt.name, err, tt.want)
		}
	}
}

func TestEveryChangedBitIsFound(t *testing.T) {
	t.Parallel()
	data := mustWrite(t, about, sources(t))
	for i := 0; i < len(data); i += stride() {
		data[i] ^= 1 << (i % 8)
		if _, err := open(data); err == nil {
			t.Fatalf("byte %d of %d may be changed", i, len(data))
		}
		data[i] ^= 1 << (i % 8)
	}
}

func TestBundleThatIsCutIsRefused(t *testing.T) {
	t.Parallel()
	data := mustWrite(t, about, sources(t))
	for n := 0; n < len(data); n += stride() {
		if _, err := open(data[:n]); err == nil {
			t.Fatalf("the first %d bytes of %d are taken", n, len(data))
		}
	}
	if _, err := open(append(slices.Clip(data), 0)); err == nil || !strings.Contains(err.Error(), "after the end") {
		t.Errorf("a byte more: %v", err)
	}
}

func TestImagesOfArchives(t *testing.T) {
	layout := `{"manifests":[{"annotations":{"io.containerd.image.name":"registry.k8s.io/etcd:3.6.5-0","org.opencontainers.image.ref.name":"3.6.5-0"}},
		{"annotations":{"org.opencontainers.image.ref.name":"ghcr.io/a/b:1"}},{"annotations":{"org.opencontainers.image.ref.name":"latest"}}]}`
	var zipped bytes.Buffer
	z := gzip.NewWriter(&zipped)
	_, _ = io.WriteString(z, archive(t, member{"manifest.json", dockerIndex}))
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		name, archive string
		want          []string
		wantErr       string
	}{
		{"docker", archive(t, member{"./manifest.json", `[{"RepoTags":["me/x:1","localhost/y","r.io:5000/z"]}]`}),
			[]string{"docker.io/me/x:1", "localhost/y:latest", "r.io:5000/z:latest"}, ""},
		{"gzip", zipped.String(), []string{"docker.io/library/busybox:latest", "registry.k8s.io/pause:3.10.1"}, ""},
		{"layout", archive(t, member{"manifest.json", dockerIndex}, member{"index.json", layout}),
			[]string{"ghcr.io/a/b:1", "registry.k8s.io/etcd:3.6.5-0"}, ""},
		{"no names", archive(t, member{"index.json", `{"manifests":[{}]}`}), nil, "no full names"},
		{"neither", archive(t, member{"x", "y"}), nil, "neither"},
		{"option", archive(t, member{"index.json", `{"manifests":[{"annotations":{"io.containerd.image.name":"--all/x:1"}}]}`}), nil, "not an image name"},
		{"shell", archive(t, member{"index.json", `{"manifests":[{"annotations":{"io.containerd.image.name":"a/b; reboot"}}]}`}), nil, "not an image name"},
		{"long", archive(t, member{"index.json", strings.Repeat(" ", maxIndex+1)}), nil, "more than"},
		{"no JSON", archive(t, member{"index.json", "["}), nil, "index.json"},
		{"empty", "", nil, "neither"},
	} {
		got, err := ArchiveImages(strings.NewReader(tt.archive))
		if diff := cmp.Diff(tt.want, got); diff != "" {
			t.Errorf("%s: -want +got:\n%s", tt.name, diff)
		}
		if (err == nil) != (tt.wantErr == "") || err != nil && !strings.Contains(err.Error(), tt.wantErr) {
			t.Errorf("%s: got %v, want %q", tt.name, err, tt.wantErr)
		}
	}
}

// FuzzBundle checks that whatever is accepted is exactly what Write would write.
func FuzzBundle(f *testing.F) {
	f.Add(mustWrite(f, about, sources(f)))
	f.Add(forge(f, mustEncode(f, three()), entry("bin/kubeadm"), entry("bin/kubectl"), entry("bin/kubelet")))
	f.Add(forge(f, mustEncode(f, three()), entry("bin/kubeadm"), entry("../x"), entry("bin/kubelet")))
	f.Add([]byte(archive(f, member{manifestFile, "{}"})))
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, data []byte) {
		b, err := open(data)
		if err != nil {
			return
		}
		var again []Source
		for _, file := range b.Files {
			again = append(again, Source{file.Kind, file.Name(), func() (io.ReadCloser, error) { return b.Content(file) }})
		}
		var out bytes.Buffer
		if _, err := Write(&out, b.Manifest, again); err != nil {
			// The image names come from the manifest. An unreadable archive is detected when it is imported.
			for _, file := range b.Of(Image) {
				if r, e := b.Content(file); e == nil {
					if _, e := ArchiveImages(r); e != nil {
						return
					}
				}
			}
			t.Fatalf("accepted, and cannot be written: %v", err)
		}
		var first, second Manifest
		first = b.Manifest
		if other, err := open(out.Bytes()); err == nil {
			second = other.Manifest
		}
		for i := range first.Files { // as above
			first.Files[i].Images = nil
		}
		for i := range second.Files {
			second.Files[i].Images = nil
		}
		if diff := cmp.Diff(first, second); diff != "" {
			t.Fatalf("written again it differs:\n%s", diff)
		}
	})
}

// FuzzArchiveImages checks that names are such that a command may have them.
func FuzzArchiveImages(f *testing.F) {
	f.Add([]byte(archive(f, member{"manifest.json", dockerIndex})))
	f.Add([]byte(archive(f, member{"index.json", `{"manifests":[{"annotations":{"io.containerd.image.name":"a/b:1"}}]}`})))
	f.Add([]byte{0x1f, 0x8b, 8, 0})
	f.Fuzz(func(t *testing.T, data []byte) {
		names, err := ArchiveImages(bytes.NewReader(data))
		if err == nil && len(names) == 0 {
			t.Error("neither names nor an error")
		}
		for _, n := range names {
			if strings.HasPrefix(n, "-") || strings.ContainsAny(n, " \n;$`'\"\\") {
				t.Errorf("name %q", n)
			}
			if _, err := json.Marshal(n); err != nil {
				t.Error(err)
			}
		}
	})
}

// FuzzManifest checks that an accepted manifest is canonical, and that none of its paths leaves the bundle.
func FuzzManifest(f *testing.F) {
	f.Add(mustEncode(f, three()))
	b, err := open(mustWrite(f, about, sources(f)))
	if err != nil {
		f.Fatal(err)
	}
	f.Add(mustEncode(f, b.Manifest))
	f.Add([]byte(`{"format": 1, "files": [{"path": "bin/../x"}]}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		m, err := decodeManifest(text)
		if err != nil {
			return
		}
		if again, err := m.encode(); err != nil || !bytes.Equal(text, again) {
			t.Errorf("written again it is %q, %v", again, err)
		}
		for _, file := range m.Files {
			if !filepath.IsLocal(file.Path) || strings.Count(file.Path, "/") != 1 || strings.HasPrefix(file.Name(), ".") {
				t.Errorf("path %q", file.Path)
			}
		}
	})
}

// stride is the distance between the offsets that a test damages. A prime reaches different offsets in each tar block.
func stride() int {
	if testing.Short() {
		return 37
	}
	return 1
}
