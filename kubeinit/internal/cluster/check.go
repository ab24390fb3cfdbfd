package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/steps"
)

// Check looks at all hosts that let us. Unlike connect and lend it goes on
// without those that do not.
func Check(ctx context.Context, c Console, inv *inventory.Inventory, show func(*preflight.Report, []preflight.Fault) error) (err error) {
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
	o := preflight.Options{Away: map[string]error{}}
	eachHost(inv, len(inv.Hosts), func(h *inventory.Host) error { return preflight.Reach(ctx, hosts[h.Name]) }, o.Away)
	for name := range o.Away {
		delete(hosts, name)
	}
	agents, missing := w.agents(ctx, inv, hosts)
	o.Agent, o.NoAgent = agents.probe, map[string]error{}
	var back takenBack
	defer func() { err = errors.Join(err, back.all(context.WithoutCancel(ctx))) }()
	eachHost(inv, uploads, func(h *inventory.Host) error {
		if hosts[h.Name] == nil || !h.IsNode() && !h.Is(inventory.LoadBalancer) {
			return nil // gateways are only asked
		}
		if err := missing[h.Name]; hint(err) != "" {
			return fmt.Errorf("%w%s%s", err, preflight.FixFollows, hint(err))
		} else if err != nil {
			return err
		}
		return lendOne(ctx, hosts[h.Name], agents[h.Name], &back)
	}, o.NoAgent)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	r, err := preflight.Run(ctx, inv, hosts, o)
	if err != nil {
		return err
	}
	more, err := byHandFaults(ctx, inv, hosts, &r)
	if err != nil {
		return err
	}
	more = append(more, ownershipFaults(ctx, inv, hosts, &r)...)
	return show(&r, append(more, bundleFaults(inv, &r)...))
}

// takenBack is what is to be taken from hosts again.
type takenBack struct {
	mu    sync.Mutex // guards undos
	undos []func(context.Context) error
}

func (t *takenBack) add(undo func(context.Context) error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.undos = append(t.undos, undo)
}

// takeBackLimit is how long the program is taken away from hosts at most: one
// that has gone meanwhile keeps it.
const takeBackLimit = 20 * time.Second

func (t *takenBack) all(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, takeBackLimit, fmt.Errorf("remove the uploaded binary: no answer in %s", takeBackLimit))
	defer cancel()
	errs := make([]error, len(t.undos))
	var wg sync.WaitGroup
	for i, undo := range t.undos {
		wg.Go(func() { errs[i] = undo(ctx) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// An upload that brings less than uploadLeast in uploadWindow is given up: 140 kbit/s,
// at which nobody pulls images.
const (
	uploadWindow = 15 * time.Second
	uploadLeast  = 256 << 10
)

// lendOne is lend for one host, and gives up where nothing gets through.
func lendOne(ctx context.Context, h host.Host, p steps.Program, back *takenBack) error {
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
	undo, err := lend(ctx, map[string]host.Host{h.Name(): h}, programs{h.Name(): p})
	if err != nil {
		if cause := context.Cause(ctx); cause != nil {
			err = cause
		}
		return fmt.Errorf("upload kubeinit: %w", err)
	}
	back.add(undo)
	return nil
}

// watchedFile counts what is read of a file.
type watchedFile struct {
	io.ReadCloser
	mu   sync.Mutex // guards the rest
	read int
	done bool
}

// Read counts.
func (w *watchedFile) Read(p []byte) (int, error) {
	n, err := w.ReadCloser.Read(p)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.read += n
	w.done = w.done || err != nil
	return n, err
}

// watch cancels where too little is read. What has been read to its end is on its way, and has one window more.
func (w *watchedFile) watch(ctx context.Context, cancel context.CancelCauseFunc) {
	tick := time.NewTicker(uploadWindow)
	defer tick.Stop()
	before, ended := 0, false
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
		if !done && n < uploadLeast || done && ended {
			cancel(fmt.Errorf("%d KiB transferred in the last %s", n>>10, uploadWindow))
			return
		}
		ended = done
	}
}
