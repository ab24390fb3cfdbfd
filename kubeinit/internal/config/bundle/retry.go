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

// statusError is a failed download with its HTTP status code, from which Retry decides whether to try again.
type statusError struct {
	error
	code int
}

// markPermanent marks an error that a retry cannot fix. It gives the error the status 404, which Retry does not retry.
func markPermanent(err error) error { return statusError{err, http.StatusNotFound} }

// Retry calls download until it succeeds, four times at most, unless the failure is permanent.
// logf, which may be nil, reports each failure that is retried.
func Retry(ctx context.Context, logf func(format string, args ...any), download func() error) error {
	for pause := time.Second; ; pause *= 2 {
		err := download()
		lastAttempt := pause > 4*time.Second // the pauses were 1, 2 and 4 s
		if err == nil || lastAttempt || isPermanent(err) {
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

// isPermanent reports whether a retry cannot fix err. That holds for an untrusted certificate, and for an HTTP status
// below 500 other than 408 and 429.
func isPermanent(err error) bool {
	if s, ok := errors.AsType[statusError](err); ok {
		return s.code < http.StatusInternalServerError && s.code != http.StatusTooManyRequests && s.code != http.StatusRequestTimeout
	}
	_, untrusted := errors.AsType[*tls.CertificateVerificationError](err)
	return untrusted
}

// stallLimit is how long a response may deliver nothing. A slow download may take any time.
const stallLimit = time.Minute

// watchdog is a transport that cancels a request when the body of its response stalls for stallLimit.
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

// watchedBody is a response body that cancels its request when a Read blocks for stallLimit.
type watchedBody struct {
	io.ReadCloser
	cancel context.CancelCauseFunc
}

func (b *watchedBody) Read(p []byte) (int, error) {
	stalled := func() error { return fmt.Errorf("no data for %s", stallLimit) }
	timer := time.AfterFunc(stallLimit, func() { b.cancel(stalled()) })
	n, err := b.ReadCloser.Read(p)
	if fired := !timer.Stop(); fired {
		err = stalled()
	}
	return n, err
}

func (b *watchedBody) Close() error {
	defer b.cancel(nil)
	return b.ReadCloser.Close()
}
