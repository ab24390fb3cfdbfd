package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

// Check runs the preflight checks, and passes the report and further findings to show. An unreachable host is a
// finding, and the other hosts are still checked.
func Check(ctx context.Context, c Console, inv *inventory.Inventory, show func(*preflight.Report, []preflight.Finding) error) (err error) {
	warnOfInventory(inv, c.Warn)
	hosts, closeAll, err := c.Connect(inv)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, closeAll()) }()
	host.Login(ctx, maps.Values(hosts))
	w, err := thisWorkstation()
	if err != nil {
		return err
	}
	// o.Away collects the errors of the unreachable hosts, and o.NoAgent those of the hosts that cannot get an agent.
	o := preflight.Options{Unreachable: map[string]error{}}
	eachHost(inv, len(inv.Hosts), func(h *inventory.Host) error { return preflight.Reach(ctx, hosts[h.Name]) }, o.Unreachable)
	for name := range o.Unreachable {
		delete(hosts, name)
	}
	agents, missing := w.findAgents(ctx, inv, hosts)
	o.Agent, o.NoAgent = agents.probeCommand, map[string]error{}
	var cleanup cleanups
	defer func() { err = errors.Join(err, cleanup.run(context.WithoutCancel(ctx))) }()
	eachHost(inv, parallelUploads, func(h *inventory.Host) error {
		if hosts[h.Name] == nil || !h.InCluster() {
			return nil // a host that is only a gateway needs no agent, because only its facts are read
		}
		// The report stores only the text of an error, so the hint becomes a part of that text.
		if err := missing[h.Name]; hintOf(err) != "" {
			return fmt.Errorf("%w%s%s", err, preflight.FixFollows, hintOf(err))
		} else if err != nil {
			return err
		}
		return uploadAgent(ctx, hosts[h.Name], agents[h.Name], &cleanup)
	}, o.NoAgent)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	r, err := runPreflight(ctx, inv, hosts, agents, o)
	if err != nil {
		return err
	}
	more, err := manualStepFindings(ctx, inv, hosts, &r)
	if err != nil {
		return err
	}
	more = append(more, ownershipFindings(ctx, inv, hosts, &r)...)
	return show(&r, append(more, bundleFindings(inv, &r)...))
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
