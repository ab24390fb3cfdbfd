package local

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/testbed/capture"
	"github.com/planetmesh/planetmesh/testbed/container"
	"github.com/planetmesh/planetmesh/testbed/plugin/backend"
	"github.com/planetmesh/planetmesh/testbed/sidecar"
)

// This file lets a user reach the pods of a run with planet exec, logs, forward and capture. backend.Inspector describes
// the exported methods. Exec and Dial can change what a pod does, so they set r.visited, which adds a note to the report.

var _ backend.Inspector = (*run)(nil)

func (r *run) HasPod(name string) error {
	_, err := r.pod(name)
	return err
}

// container finds a container of a pod. The name "" means the first container that is not an init container.
func (r *run) container(podName, name string) (*pod, *podContainer, error) {
	p, err := r.pod(podName)
	if err != nil {
		return nil, nil, err
	}
	var names []string
	for _, c := range p.containers {
		isDefault := name == "" && !c.init
		if c.Name == name || isDefault {
			return p, c, nil
		}
		if c.isUserContainer() {
			names = append(names, c.Name)
		}
	}
	return nil, nil, fmt.Errorf("pod %s has no container %s; it has %s", podName, name, strings.Join(names, ", "))
}

func (r *run) Exec(ctx context.Context, podName, name string, command []string, files []*os.File, terminal string) (int, error) {
	p, c, err := r.container(podName, name)
	if err != nil {
		return 0, err
	}
	r.podState.Lock()
	process := c.process
	hasRun := c.log != nil // the first start creates the log
	r.visited = r.visited || hasRun
	r.podState.Unlock()
	stdio := container.Stdio{Files: files, Terminal: terminal}
	switch {
	case process != nil:
		return process.Exec(ctx, command, stdio)
	case !hasRun:
		return 0, fmt.Errorf("container %s of pod %s has not started yet", c.Name, podName)
	}
	// The container has exited, so the command runs in a new container with the same volumes.
	spec := c.launch
	spec.Command = command
	spec.Dir, err = os.MkdirTemp(p.dir, "container")
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.RemoveAll(spec.Dir) }() // run.close tries again
	return container.Run(ctx, spec, stdio)
}

// StartExited signals pod.keepRunning, which starts the containers, and then polls until each container has started.
func (r *run) StartExited(ctx context.Context, name string) error {
	p, err := r.pod(name)
	if err != nil {
		return err
	}
	restarts := map[*podContainer]int{} // the restart count of each exited container, before the request
	r.podState.Lock()
	for _, c := range p.containers {
		if !c.init && c.status.State.Terminated != nil {
			restarts[c] = c.status.RestartCount
			select {
			case c.restart <- struct{}{}:
			default: // another command has just asked for the restart
			}
		}
	}
	r.podState.Unlock()
	for c, before := range restarts {
		for !r.hasRestarted(c, before) {
			if err := sleep.For(ctx, 20*time.Millisecond); err != nil {
				return err
			}
		}
	}
	return nil
}

// hasRestarted reports whether a container has started again since its restart count was before. It may have exited again.
func (r *run) hasRestarted(c *podContainer, before int) bool {
	r.podState.Lock()
	defer r.podState.Unlock()
	started := c.status.State.Running != nil || c.status.State.Terminated != nil
	return c.status.RestartCount > before && started
}

// CopyLog reads the file that the container's supervisor writes. Without a supervisor, it copies the output in memory.
func (r *run) CopyLog(ctx context.Context, podName, name string, follow bool, out io.Writer) error {
	p, c, err := r.container(podName, name)
	if err != nil {
		return err
	}
	if !p.isSupervised(c) {
		if follow {
			return fmt.Errorf("only a supervisor keeps a log that can be followed, and container %s has none; leave out --follow", c.Name)
		}
		return r.Log(ctx, podName, c.Name, false, func(log io.Reader) error {
			_, err := io.Copy(out, log)
			return err
		})
	}
	var offset int64
	last := !follow
	for {
		n, err := copyFrom(out, p.untrustedDir+sidecar.RunDir+"/"+c.Name+".log", offset)
		if err != nil || last {
			return err
		}
		offset += n
		last = sleep.For(ctx, 100*time.Millisecond) != nil // after the end of ctx, copy once more
	}
}

// copyFrom copies a pod's file from an offset on, and returns the number of bytes. The file need not exist yet.
// The pod may have replaced the file by a FIFO, so copyFrom opens the file without blocking.
func copyFrom(out io.Writer, name string, offset int64) (int64, error) {
	f, err := os.OpenFile(name, os.O_RDONLY|unix.O_NONBLOCK, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	return io.Copy(out, io.NewSectionReader(f, offset, max(0, info.Size()-offset)))
}

// Dial tries the loopback address, as kubectl port-forward does, and then the pod's address.
func (r *run) Dial(ctx context.Context, name string, port uint16) (net.Conn, error) {
	p, err := r.pod(name)
	if err != nil {
		return nil, err
	}
	r.podState.Lock()
	r.visited = true
	r.podState.Unlock()
	if conn, err := p.dial(ctx, netip.AddrFrom4([4]byte{127, 0, 0, 1}), port); err == nil {
		return conn, nil
	}
	return p.dial(ctx, p.fixed.Status.PodIP, port)
}

func (r *run) Capture(name string, snapLength int, out io.Writer) (started backend.Capture, _ error) {
	p, err := r.pod(name)
	if err != nil {
		return nil, err
	}
	// Each capture needs an NFLOG group of its own. The capture leaves out the sidecar's RTT probes, which use sidecar.Port.
	options := capture.Options{Address: p.fixed.Status.PodIP, Group: uint16(r.captures.Add(1)), SnapLength: snapLength,
		ExceptUDP: sidecar.Port}
	err = container.OnThread(func() (err error) {
		started, err = capture.Start(options, out)
		return err
	}, p.namespace)
	if err != nil {
		return nil, fmt.Errorf("capture in pod %s: %w", name, err)
	}
	return started, nil
}
