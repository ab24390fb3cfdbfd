package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// An agent has to be on a host before the user has agreed to any change, because the preflight checks need the agent.
// Each upload therefore comes with a function that removes it, so that a run which only checks leaves nothing behind.

// uploadAgents uploads kubeinit to the hosts that lack it, and returns a function that removes those uploads.
func uploadAgents(ctx context.Context, hosts map[string]host.Host, agents programs) (removeAgents func(context.Context) error, err error) {
	var (
		mu       sync.Mutex
		uploaded []host.Host
		g        errgroup.Group
	)
	g.SetLimit(parallelUploads)
	for name, h := range hosts {
		p, found := agents[name]
		if !found {
			continue
		}
		g.Go(func() error {
			_, err := h.Stat(ctx, p.Path())
			if !errors.Is(err, fs.ErrNotExist) {
				return err // nil if the host has this build already
			}
			mu.Lock()
			uploaded = append(uploaded, h) // before the upload, so that the removal also covers an upload that fails
			mu.Unlock()
			f, err := p.Open()
			if err != nil {
				return err
			}
			defer f.Close()
			return h.Upload(ctx, p.Path(), f, p.Size, 0o755)
		})
	}
	err = g.Wait()
	removeAgents = func(ctx context.Context) error {
		var g errgroup.Group
		for _, h := range uploaded {
			p := agents[h.Name()]
			g.Go(func() error {
				if err := h.Remove(ctx, p.Path()); err != nil {
					return err
				}
				// rmdir removes the directories only if they held nothing but the upload.
				_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", "rmdir " + host.Quote(path.Dir(p.Path())) + " && rmdir " + host.Quote(journal.Dir) + "; true"}})
				return err
			})
		}
		return g.Wait()
	}
	if err != nil {
		return nil, errors.Join(err, removeAgents(context.WithoutCancel(ctx)))
	}
	return removeAgents, nil
}

// cleanups collects the functions that remove uploaded agents.
type cleanups struct {
	mu    sync.Mutex // guards undos
	undos []func(context.Context) error
}

func (t *cleanups) add(undo func(context.Context) error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.undos = append(t.undos, undo)
}

// cleanupTimeout bounds the removal of the agents. A host that has become unreachable keeps its agent.
const cleanupTimeout = 20 * time.Second

// run calls all collected functions at the same time, and joins their errors.
func (t *cleanups) run(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, cleanupTimeout, fmt.Errorf("remove the uploaded binary: no answer in %s", cleanupTimeout))
	defer cancel()
	errs := make([]error, len(t.undos))
	var wg sync.WaitGroup
	for i, undo := range t.undos {
		wg.Go(func() { errs[i] = undo(ctx) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// An upload is cancelled if it transfers less than minUploadBytes in uploadWindow. That rate, 140 kbit/s, is too low
// to pull images.
const (
	uploadWindow   = 15 * time.Second
	minUploadBytes = 256 << 10
)

// uploadAgent is uploadAgents for one host, and cancels an upload that stalls. It adds the removal of the upload to cleanup.
func uploadAgent(ctx context.Context, h host.Host, p steps.Program, cleanup *cleanups) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	open := p.Open
	p.Open = func() (io.ReadCloser, error) {
		f, err := open()
		if err != nil {
			return nil, err
		}
		w := &watchedFile{ReadCloser: f}
		go w.watch(ctx, cancel) // ends with ctx
		return w, nil
	}
	undo, err := uploadAgents(ctx, map[string]host.Host{h.Name(): h}, programs{h.Name(): p})
	if err != nil {
		if cause := context.Cause(ctx); cause != nil {
			err = cause
		}
		return fmt.Errorf("upload kubeinit: %w", err)
	}
	cleanup.add(undo)
	return nil
}

// watchedFile counts the bytes that are read from a file.
type watchedFile struct {
	io.ReadCloser
	mu   sync.Mutex // guards the rest
	read int        // bytes
	done bool       // a read has returned io.EOF or another error
}

// Read reads from the file, and records the progress for watch.
func (w *watchedFile) Read(p []byte) (int, error) {
	n, err := w.ReadCloser.Read(p)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.read += n
	w.done = w.done || err != nil
	return n, err
}

// watch cancels an upload that is too slow. After the end of the file, the data in flight gets one more window.
func (w *watchedFile) watch(ctx context.Context, cancel context.CancelCauseFunc) {
	tick := time.NewTicker(uploadWindow)
	defer tick.Stop()
	before := 0      // the value of w.read at the previous tick
	wasDone := false // the value of w.done at the previous tick
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		w.mu.Lock()
		n, done := w.read-before, w.done
		before = w.read
		w.mu.Unlock()
		tooSlow := !done && n < minUploadBytes
		stuckAtEnd := done && wasDone
		if tooSlow || stuckAtEnd {
			cancel(fmt.Errorf("%d KiB transferred in the last %s", n>>10, uploadWindow))
			return
		}
		wasDone = done
	}
}
