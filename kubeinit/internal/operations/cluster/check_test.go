package cluster

import (
	"context"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// drip gives so many bytes for each window that passes, and then waits for ever.
type drip struct{ perWindow chan int }

func (d *drip) Read(p []byte) (int, error) { return min(len(p), <-d.perWindow), nil }

func (d *drip) Close() error { return nil }

func TestUploadThatStallsIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		defer cancel(nil)
		d := &drip{perWindow: make(chan int, 1)}
		w := &watchedFile{ReadCloser: d}
		go w.watch(ctx, cancel)
		p := make([]byte, minUploadBytes)
		for range 3 { // slow, and enough
			d.perWindow <- len(p)
			if _, err := w.Read(p); err != nil {
				t.Fatal(err)
			}
			<-afterWindow()
			synctest.Wait()
			if ctx.Err() != nil {
				t.Fatal(context.Cause(ctx))
			}
		}
		d.perWindow <- 1024
		if _, err := w.Read(p); err != nil {
			t.Fatal(err)
		}
		<-ctx.Done()
		if got := context.Cause(ctx).Error(); got != "1 KiB transferred in the last 15s" {
			t.Errorf("says %q", got)
		}
	})
}

func TestUploadThatIsReadToItsEndHasTimeToArrive(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancelCause(t.Context())
		defer cancel(nil)
		w := &watchedFile{ReadCloser: io.NopCloser(strings.NewReader("little"))}
		go w.watch(ctx, cancel)
		if _, err := io.ReadAll(w); err != nil {
			t.Fatal(err)
		}
		<-afterWindow()
		synctest.Wait()
		if ctx.Err() != nil {
			t.Errorf("given up in the first window: %v", context.Cause(ctx))
		}
		<-ctx.Done() // and not for ever
	})
}

// afterWindow returns a channel that is closed after the next check of the upload rate.
func afterWindow() <-chan struct{} {
	done := make(chan struct{})
	time.AfterFunc(uploadWindow, func() { close(done) })
	return done
}
