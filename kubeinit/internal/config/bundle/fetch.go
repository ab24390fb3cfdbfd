package bundle

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"
)

// Release is a server that publishes the Kubernetes programs. It has a directory for each version, and beside each
// program a file with the program's SHA-256.
type Release struct {
	// Base is the URL above the version directories, such as DefaultRelease. It must use HTTPS, because the digests
	// come from the same server.
	Base string
	// Client sends the requests. nil means NewClient(nil).
	Client *http.Client
}

// DefaultRelease is the official host (https://kubernetes.io/releases/download/).
const DefaultRelease = "https://dl.k8s.io/release"

// These limits bound downloads. The largest program has about 100 MB, and a file name may follow a digest.
const (
	maxProgram   = 1 << 30
	maxDigest    = 1 << 10
	headerLimit  = 30 * time.Second
	maxRedirects = 5
)

// NewClient returns a client that uses only TLS and trusts the CAs in roots. nil means the system's CAs.
func NewClient(roots *x509.CertPool) *http.Client {
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.ResponseHeaderTimeout = headerLimit
	if roots != nil {
		t.TLSClientConfig = &tls.Config{RootCAs: roots, MinVersion: tls.VersionTLS12}
	}
	return &http.Client{Transport: watchdog{t}, CheckRedirect: func(r *http.Request, via []*http.Request) error {
		switch {
		case r.URL.Scheme != "https":
			return fmt.Errorf("redirect to %s, which is not https", r.URL)
		case len(via) > maxRedirects:
			return errors.New("too many redirects")
		}
		return nil
	}}
}

// URL returns the URL of a program. version has the form "v1.37.2".
func (r Release) URL(version, arch, name string) (string, error) {
	u, err := url.Parse(r.Base)
	if err != nil {
		return "", err
	}
	if u.Scheme != "https" || u.Host == "" {
		return "", fmt.Errorf("%s: want an address that begins with https://", r.Base)
	}
	return u.JoinPath(version, "bin", "linux", arch, name).String(), nil
}

// Fetch writes a program to w and verifies its published digest. After an error, the data written to w is unusable.
func (r Release) Fetch(ctx context.Context, w io.Writer, version, arch, name string) error {
	address, err := r.URL(version, arch, name)
	if err != nil {
		return err
	}
	var text strings.Builder
	if err := r.get(ctx, &text, address+".sha256", maxDigest); err != nil {
		return err
	}
	want, _, _ := strings.Cut(strings.TrimSpace(text.String()), " ")
	if b, err := hex.DecodeString(want); err != nil || len(b) != sha256.Size {
		return fmt.Errorf("%s.sha256 contains no digest: %.80q", address, text.String())
	}
	sum := sha256.New()
	if err := r.get(ctx, io.MultiWriter(w, sum), address, maxProgram); err != nil {
		return err
	}
	if got := hex.EncodeToString(sum.Sum(nil)); got != strings.ToLower(want) {
		return markPermanent(fmt.Errorf("%s has sha256 %s, but the published one is %s", address, got, want))
	}
	return nil
}

// get downloads address and writes the body to w. It fails if the body has more than limit bytes.
func (r Release) get(ctx context.Context, w io.Writer, address string, limit int64) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return err
	}
	client := r.Client
	if client == nil {
		client = NewClient(nil)
	}
	response, err := client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return statusError{fmt.Errorf("%s: %s", address, response.Status), response.StatusCode}
	}
	n, err := io.Copy(w, io.LimitReader(response.Body, limit+1))
	if err == nil && n > limit {
		err = fmt.Errorf("more than %d bytes", limit)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", address, err)
	}
	return nil
}
