package registry

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
)

func hashOf(text string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(text))) }

func layoutOf(name, content string) io.Reader {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	_ = w.WriteHeader(&tar.Header{Name: name, Size: int64(len(content))})
	_, _ = io.WriteString(w, content)
	_ = w.Close()
	return &b
}

// fakePod answers in memory, whatever the address, and records the hosts that were asked.
type fakePod struct {
	http.Handler
	asked []string
}

func (p *fakePod) RoundTrip(r *http.Request) (*http.Response, error) {
	p.asked = append(p.asked, r.URL.Host)
	w := httptest.NewRecorder()
	p.ServeHTTP(w, r)
	response := w.Result()
	response.ContentLength = int64(w.Body.Len())
	return response, nil
}

func pull(p *fakePod, method, path string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	Proxy(p).ServeHTTP(w, httptest.NewRequest(method, path, nil))
	return w
}

func TestProxyServesOnlyContentByDigest(t *testing.T) {
	const (
		manifest = `{"layers":[{}]}`
		foreign  = `{"layers":[{"urls":["http://layers.invalid/"]}]}`
		embedded = `{"manifests":[{"data":"e30="}]}`
		image    = "/v2/c0000207/app/"
	)
	store := Store(t.TempDir())
	for _, blob := range []string{manifest, foreign, embedded, "layer"} {
		if n, err := store.Receive(layoutOf(BlobDir+hashOf(blob), blob)); n != 1 || err != nil {
			t.Fatal(n, err)
		}
	}
	if got, want := Reference(netip.MustParseAddr("192.0.2.7"), "app", "sha256:1"), fmt.Sprintf("127.0.0.1:%d/c0000207/app@sha256:1", Port); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	for _, c := range []struct {
		name, method, path string
		status, requests   int
		body               string
	}{
		{"manifest", "GET", image + "manifests/sha256:" + hashOf(manifest), 200, 1, manifest},
		{"layer", "GET", image + "blobs/sha256:" + hashOf("layer"), 200, 1, "layer"},
		{"unknown digest", "GET", image + "blobs/sha256:" + hashOf(""), 404, 1, "does not have"},
		{"layer with a URL", "GET", image + "manifests/sha256:" + hashOf(foreign), 403, 1, "other URLs"},
		{"embedded manifest", "GET", image + "manifests/sha256:" + hashOf(embedded), 403, 1, "embeds"},
		{"tag", "GET", image + "manifests/latest", 400, 0, "by digest"},
		{"upload", "PUT", image + "manifests/sha256:" + hashOf(manifest), 405, 0, ""},
		{"not a pod's address", "GET", "/v2/7f000001/app/blobs/sha256:" + hashOf("layer"), 400, 0, ""},
		{"no address", "GET", "/v2/c000/app/blobs/sha256:" + hashOf("layer"), 400, 0, ""},
	} {
		pod := &fakePod{Handler: store}
		w := pull(pod, c.method, c.path)
		if w.Code != c.status || len(pod.asked) != c.requests || !strings.Contains(w.Body.String(), c.body) || c.requests > 0 && pod.asked[0] != "192.0.2.7:17948" {
			t.Errorf("%s: got %d %q after requests to %v; want %d %q", c.name, w.Code, w.Body, pod.asked, c.status, c.body)
		}
	}
	for name, handler := range map[string]http.Handler{
		"redirect":      http.RedirectHandler("http://elsewhere.invalid/", http.StatusFound),
		"other content": http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "{}") }),
	} {
		pod := &fakePod{Handler: handler}
		if w := pull(pod, "GET", image+"manifests/sha256:"+hashOf(manifest)); w.Code < 400 || len(pod.asked) != 1 || w.Header().Get("Location") != "" {
			t.Errorf("%s: got %d %v after requests to %v; want a refusal", name, w.Code, w.Header(), pod.asked)
		}
	}
}

func TestStoreNeitherReplacesNorListsBlobs(t *testing.T) {
	store := Store(t.TempDir())
	if _, err := store.Receive(layoutOf(BlobDir+hashOf("first"), "second")); err == nil {
		t.Error("a blob with another digest was accepted")
	}
	for _, path := range []string{"/", "/" + hashOf("first")} {
		w := httptest.NewRecorder()
		if store.ServeHTTP(w, httptest.NewRequest("GET", path, nil)); w.Code != http.StatusNotFound {
			t.Errorf("GET %s: got %d %q", path, w.Code, w.Body)
		}
	}
}

// firstLine ends a context when a line is logged.
type firstLine struct {
	text   string
	cancel func()
}

func (l *firstLine) Write(b []byte) (int, error) {
	l.text = string(b)
	l.cancel()
	return len(b), nil
}

func TestPortInUseIsNamed(t *testing.T) {
	other, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer other.Close()
	ctx, cancel := context.WithCancel(t.Context())
	line := &firstLine{cancel: cancel}
	RunProxy(ctx, other.Addr().String(), slog.New(slog.NewTextHandler(line, nil)))
	if !strings.Contains(line.text, "level=ERROR") || !strings.Contains(line.text, other.Addr().String()+": bind: address already in use") {
		t.Errorf("got %s", line.text)
	}
}
