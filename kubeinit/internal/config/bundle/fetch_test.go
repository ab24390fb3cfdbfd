package bundle

import (
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

// newRelease is a host with one program.
func newRelease(t *testing.T, program, digest string) Release {
	t.Helper()
	m := http.NewServeMux()
	answer := func(path, text string) {
		m.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, text) })
	}
	answer("/release/v1.34.4/bin/linux/amd64/kubeadm", program)
	answer("/release/v1.34.4/bin/linux/amd64/kubeadm.sha256", digest)
	m.HandleFunc("/release/v1.34.4/bin/linux/amd64/kubelet.sha256", func(w http.ResponseWriter, r *http.Request) {
		http.Redirect(w, r, "http://"+r.Host+"/elsewhere", http.StatusFound)
	})
	s := httptest.NewTLSServer(m)
	t.Cleanup(s.Close)
	pool := x509.NewCertPool()
	pool.AddCert(s.Certificate())
	return Release{Base: s.URL + "/release", Client: NewClient(pool)}
}

// digest is that of "program".
func digest() string { return fmt.Sprintf("%x", sha256.Sum256([]byte("program"))) }

func TestProgramIsFetchedIfItsDigestIsRight(t *testing.T) {
	for _, published := range []string{digest(), digest() + "\n", digest() + "  kubeadm\n"} {
		var got strings.Builder
		if err := newRelease(t, "program", published).Fetch(t.Context(), &got, "v1.34.4", "amd64", "kubeadm"); err != nil || got.String() != "program" {
			t.Errorf("digest %q: %q, %v", published, &got, err)
		}
	}
}

func TestWhatCannotBeTrustedIsNotFetched(t *testing.T) {
	for _, tt := range []struct{ name, program, digest, file, want string }{
		{"another program", "progrom", digest(), "kubeadm", "but the published one is"},
		{"cut", "progra", digest(), "kubeadm", "but the published one is"},
		{"no digest", "program", "<html>sign in</html>", "kubeadm", "no digest"},
		{"short digest", "program", "abcd", "kubeadm", "no digest"},
		{"long digest", "program", strings.Repeat("a", maxDigest+1), "kubeadm", "more than 1024 bytes"},
		{"missing", "program", digest(), "kubectl", "404"},
		{"without TLS", "program", digest(), "kubelet", "which is not https"},
	} {
		var got strings.Builder
		err := newRelease(t, tt.program, tt.digest).Fetch(t.Context(), &got, "v1.34.4", "amd64", tt.file)
		if err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: got %v, want an error with %q", tt.name, err, tt.want)
		}
	}
	r := newRelease(t, "program", digest())
	r.Client = nil // this client does not trust the server's CA
	if err := r.Fetch(t.Context(), new(strings.Builder), "v1.34.4", "amd64", "kubeadm"); err == nil || !strings.Contains(err.Error(), "certificate") {
		t.Errorf("an untrusted server: %v", err)
	}
	r.Base = strings.Replace(r.Base, "https", "http", 1)
	if err := r.Fetch(t.Context(), new(strings.Builder), "v1.34.4", "amd64", "kubeadm"); err == nil || !strings.Contains(err.Error(), "https://") {
		t.Errorf("without TLS: %v", err)
	}
}

func TestOfficialAddress(t *testing.T) {
	got, err := Release{Base: DefaultRelease}.URL("v1.34.4", "arm64", "kubelet")
	if want := "https://dl.k8s.io/release/v1.34.4/bin/linux/arm64/kubelet"; err != nil || got != want {
		t.Errorf("%s, %v; want %s", got, err, want)
	}
}
