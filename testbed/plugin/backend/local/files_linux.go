package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/text/textfmt"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// This file implements backend.Files. On a cluster, a command in the pod reads the pod's volumes.
// Here, the runner's process reads the volumes itself, which saves a process in each pod. It reads them through
// pod.untrustedDir, a mount that follows no symbolic links, so that a pod cannot make it read other files of this machine.

func (r *run) Record(ctx context.Context, name, uid string, offsets map[string]int64, controls io.Reader, read func(io.Reader) error) error {
	p, err := r.pod(name)
	if err != nil {
		return err
	}
	if p.fixed.Metadata.UID != uid {
		return errors.New("the pod has been replaced")
	}
	offsets = maps.Clone(offsets)
	return pipe(ctx, read, func(w io.Writer) error { return sidecar.Volumes(p.untrustedDir).Record(ctx, offsets, controls, w) })
}

func (r *run) Outputs(ctx context.Context, name string, samples int, read func(io.Reader) error) error {
	p, err := r.pod(name)
	if err != nil {
		return err
	}
	return pipe(ctx, read, func(w io.Writer) error { return sidecar.Volumes(p.untrustedDir).Outputs(ctx, samples, w) })
}

func (r *run) Log(_ context.Context, name, containerName string, previous bool, read func(io.Reader) error) error {
	p, err := r.pod(name)
	if err != nil {
		return err
	}
	var output *tail
	r.podState.Lock()
	for _, c := range p.containers {
		if c.Name == containerName && previous {
			output = c.previousLog
		} else if c.Name == containerName {
			output = c.log
		}
	}
	r.podState.Unlock()
	if output == nil {
		return fmt.Errorf("log of container %s: %w", containerName, kubeobj.ErrNotFound)
	}
	return read(strings.NewReader(output.String()))
}

// pod returns the pod with a name, or an error that lists the pods.
func (r *run) pod(name string) (*pod, error) {
	var names []string
	for _, p := range r.pods {
		if p.fixed.Metadata.Name == name {
			return p, nil
		}
		names = append(names, p.fixed.Metadata.Name)
	}
	return nil, fmt.Errorf("pod %s: %w; the pods are %s", name, kubeobj.ErrNotFound, textfmt.Abbreviate(names, 10, ", ", " and "))
}

// pipe passes the output of write to read. After ctx has ended, pipe does not wait for write.
// A pod can replace a file by a FIFO, on which write would block for ever.
func pipe(ctx context.Context, read func(io.Reader) error, write func(io.Writer) error) error {
	r, w := io.Pipe()
	defer r.Close()
	defer context.AfterFunc(ctx, func() { w.CloseWithError(context.Cause(ctx)) })()
	go func() { w.CloseWithError(write(w)) }()
	if err := read(r); err != nil {
		return err
	}
	_, err := io.Copy(io.Discard, r) // the error of write comes after the rest of its output
	return err
}

// How much of a container's output stays in memory.
const (
	maxLog           = 10 << 20 // a kubelet rotates its log at this size
	maxSupervisedLog = 16 << 10 // for a supervised container, whose supervisor keeps the whole log in a file
)

// tail keeps at least the last limit bytes that were written to it.
type tail struct {
	limit int
	mu    sync.Mutex // guards text
	text  []byte
}

func (t *tail) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, b...)
	if len(t.text) > 2*t.limit { // trimming only at twice the limit avoids a copy for each write
		t.text = slices.Delete(t.text, 0, len(t.text)-t.limit)
	}
	return len(b), nil
}

func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.text)
}
