package kube

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"net/netip"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// ReadyTimeout is how long a control-plane component may take to come back.
const ReadyTimeout = 5 * time.Minute

// pollInterval is the pause between two attempts of Poll.
const pollInterval = 2 * time.Second

// progressError is the error of a check that is not finished, but has made progress.
type progressError struct {
	error
	done int
}

// Unwrap gives the cause.
func (e *progressError) Unwrap() error { return e.error }

// Progress wraps the error of an unfinished check with the amount that is done, such as a number of pods.
// A [Deadline] starts again whenever that amount reaches a new maximum.
func Progress(done int, err error) error { return &progressError{err, done} }

// Deadline ends a wait that has made no progress for its timeout. The wait begins at the first call
// of Check.
type Deadline struct {
	timeout time.Duration

	since    time.Time // the start of the wait, or the time of the last progress
	mostDone int       // the highest amount of Progress; only a new maximum counts, so that a pod in a crash loop cannot extend the wait
}

type minTimeoutKey struct{}

// WithMinTimeout returns a context in which no [Deadline] is shorter than timeout.
func WithMinTimeout(ctx context.Context, timeout time.Duration) context.Context {
	return context.WithValue(ctx, minTimeoutKey{}, timeout)
}

// NewDeadline returns a Deadline with timeout, or with the longer timeout of [WithMinTimeout].
func NewDeadline(ctx context.Context, timeout time.Duration) *Deadline {
	least, _ := ctx.Value(minTimeoutKey{}).(time.Duration)
	return &Deadline{timeout: max(timeout, least)}
}

// Check takes the error of a failed attempt. It returns nil while the wait may go on, and wraps err after the timeout.
func (d *Deadline) Check(err error) error {
	if p, ok := errors.AsType[*progressError](err); ok && p.done > d.mostDone {
		d.mostDone, d.since = p.done, time.Now()
	}
	switch {
	case d.since.IsZero():
		d.since = time.Now()
	case time.Since(d.since) < d.timeout: // the wait goes on
	case d.mostDone > 0:
		return fmt.Errorf("no progress for %v: %w", d.timeout, err)
	default:
		return fmt.Errorf("not within %v: %w", d.timeout, err)
	}
	return nil
}

// Attempts yields the numbers 1, 2, 3 and so on, with a pause after each attempt, until ctx ends. The first attempt
// takes place even if ctx has ended. Use Attempts where the interval or the errors of [Poll] do not fit.
func Attempts(ctx context.Context, pause time.Duration) iter.Seq[int] {
	return func(yield func(int) bool) {
		for attempt := 1; yield(attempt); attempt++ {
			if sleep.For(ctx, pause) != nil {
				return
			}
		}
	}
}

// Poll calls check until it succeeds. After timeout without Progress it returns the last error.
func Poll(ctx context.Context, timeout time.Duration, check func() error) error {
	d := NewDeadline(ctx, timeout)
	for range Attempts(ctx, pollInterval) {
		err := check()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if err := d.Check(err); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// StaticPod is a control-plane component with the port that it listens on, and the phase of kubeadm init that writes its
// manifest.
type StaticPod struct {
	Name  string
	Port  int
	Phase []string
}

// StaticPods are in the order of a restart. kubeadm does not allow other ports.
var StaticPods = []StaticPod{
	{"etcd", 2379, []string{"etcd", "local"}},
	{"kube-apiserver", kubeadm.APIPort, []string{"control-plane", "apiserver"}},
	{"kube-controller-manager", 10257, []string{"control-plane", "controller-manager"}},
	{"kube-scheduler", 10259, []string{"control-plane", "scheduler"}},
}

// Wait waits until the pod listens, and the API server of its host is ready. entry is the inventory entry of h.
func (p StaticPod) Wait(ctx context.Context, entry *inventory.Host, h host.Host) error {
	if err := WaitListening(ctx, ReadyTimeout, h, p.Port); err != nil {
		return cli.Hint(err, "on "+h.Name()+": journalctl -u kubelet")
	}
	return WaitReady(ctx, ReadyTimeout, entry, h)
}

// WaitListening waits until a process listens on a TCP port.
func WaitListening(ctx context.Context, timeout time.Duration, h host.Host, port int) error {
	return Poll(ctx, timeout, func() error {
		listens, err := Listens(ctx, h, port)
		if err == nil && !listens {
			return fmt.Errorf("%s: nothing listens on port %d", h.Name(), port)
		}
		return err
	})
}

// Listens reports whether a process listens on a TCP port.
func Listens(ctx context.Context, h host.Host, port int) (bool, error) {
	_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", ListensFunc + `listens "$1"`, "kubeinit-listen", strconv.Itoa(port)}})
	if _, ran := errors.AsType[*host.ExitError](err); ran {
		return false, nil
	}
	return err == nil, err
}

// WaitReady waits until the API server on the control plane h is ready, which also needs a working etcd member on h.
// entry is the inventory entry of h.
func WaitReady(ctx context.Context, timeout time.Duration, entry *inventory.Host, h host.Host) error {
	return Poll(ctx, timeout, func() error { return Ready(ctx, entry, h) })
}

// Ready is one attempt of WaitReady.
func Ready(ctx context.Context, entry *inventory.Host, h host.Host) error {
	server := netip.AddrPortFrom(entry.NodeIP, kubeadm.APIPort).String()
	_, err := h.Run(ctx, Kubectl("--server", "https://"+server, "get", "--raw", "/readyz"))
	return err
}
