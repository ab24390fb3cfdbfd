package bundle

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
)

// statusError is an HTTP response other than 200.
type statusError struct {
	error
	code int
}

// Retry calls download until it succeeds, four times at most, unless the failure is permanent.
// say, which may be nil, reports each failure that is retried.
func Retry(ctx context.Context, logf func(format string, args ...any), download func() error) error {
	for pause := time.Second; ; pause *= 2 {
		err := download()
		if err == nil || pause > 4*time.Second || permanent(err) {
			return err
		}
		if logf != nil {
			logf("%v; retrying in %s", err, pause)
		}
		if sleep.For(ctx, pause) != nil {
			return err
		}
	}
}

func permanent(err error) bool {
	if s, ok := errors.AsType[statusError](err); ok {
		return s.code < http.StatusInternalServerError && s.code != http.StatusTooManyRequests && s.code != http.StatusRequestTimeout
	}
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return untrusted
}

// stallLimit is how long a response may deliver nothing. A slow download may take any time.
const stallLimit = time.Minute

// watchdog is a transport that ends responses which stall.
type watchdog struct{ http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (w watchdog) RoundTrip(r *http.Request) (*http.Response, error) {
	ctx, cancel := context.WithCancelCause(r.Context())
	response, err := w.RoundTripper.RoundTrip(r.WithContext(ctx))
	if err != nil {
		cancel(nil)
		return nil, err
	}
	response.Body = &watchedBody{response.Body, cancel}
	return response, nil
}

type watchedBody struct {
	io.ReadCloser
	cancel context.CancelCauseFunc
}

func (b *watchedBody) Read(p []byte) (int, error) {
	stalled := func() error { return fmt.Errorf("no data for %s", stallLimit) }
	timer := time.AfterFunc(stallLimit, func() { b.cancel(stalled()) })
	n, err := b.ReadCloser.Read(p)
	if !timer.Stop() {
		err = stalled()
	}
	return n, err
}

func (b *watchedBody) Close() error {
	defer b.cancel(nil)
	return b.ReadCloser.Close()
}
