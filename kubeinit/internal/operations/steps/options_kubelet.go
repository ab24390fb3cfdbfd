package steps

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// kubeletConfig is what a kubelet reads when it starts.
const kubeletConfig = "/var/lib/kubelet/config.yaml"

// queue lets one host at a time make a change. After the first failure, it refuses the changes of all other hosts.
type queue struct {
	lock   chan struct{} // holds an element while a host is being changed
	failed string        // the name of the host that has failed; guarded by lock
}

func newQueue() *queue { return &queue{lock: make(chan struct{}, 1)} }

// run waits until no other host is being changed, and then calls change, unless an earlier change has failed.
func (q *queue) run(ctx context.Context, host string, change func() error) error {
	select {
	case q.lock <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	defer func() { <-q.lock }()
	if q.failed != "" {
		return fmt.Errorf("%s is left unchanged, because %s failed with this change", host, q.failed)
	}
	err := change()
	if err != nil {
		q.failed = host
	}
	return err
}

// kubeletOptions is the action that applies the inventory's options to the configuration file of a node's kubelet.
type kubeletOptions struct {
	cluster kubeadm.Cluster
	queue   *queue
}

// String is the title of the step.
func (*kubeletOptions) String() string { return "kubelet configuration" }

// Observe compares the file with the inventory. A host without the file needs no change: a node that joins in this run
// gets its configuration from the cluster.
func (k *kubeletOptions) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	text, err := h.ReadFile(ctx, kubeletConfig)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	_, diffs, err := k.cluster.AmendKubelet(text)
	return changesOf(diffs), err
}

// kubeletWait is how long a kubelet may take to start; kubeletPort is healthzPort of
// KubeletConfiguration.
const (
	kubeletWait = time.Minute
	kubeletPort = 10248
)

// Apply writes the file and restarts the kubelet; pods keep running. If the kubelet does not
// start, the file is rolled back.
func (k *kubeletOptions) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	return k.queue.run(ctx, h.Name(), func() error { return k.change(ctx, h, log) })
}

// change restarts the kubelet with the new configuration. If that fails, change restores the old configuration, and returns
// an error with the last error line of the kubelet's log.
func (k *kubeletOptions) change(ctx context.Context, h host.Host, log func(string)) error {
	old, err := h.ReadFile(ctx, kubeletConfig)
	if err != nil {
		return err
	}
	text, _, err := k.cluster.AmendKubelet(old)
	if err != nil {
		return err
	}
	err = restartWith(ctx, h, text)
	if err == nil || ctx.Err() != nil {
		return err
	}
	out, journalErr := h.Run(ctx, host.Command{Args: []string{"journalctl", "-u", "kubelet", "-n", "50", "-o", "cat", "--no-pager"}})
	logLine := "no error in the kubelet's log"
	for line := range strings.Lines(out.Stdout) {
		if journalErr == nil && strings.Contains(line, "err=") {
			logLine = strings.TrimSpace(line)
		}
	}
	log("rolling back the kubelet configuration")
	rollbackErr := restartWith(ctx, h, old)
	err = errors.Join(err, rollbackErr)
	return cli.Hint(
		fmt.Errorf("%s: the kubelet does not start with its new configuration, which was rolled back: %s: %w", h.Name(), logLine, err),
		"correct cluster.kubelet in the inventory, then apply")
}

// restartWith writes the kubelet's configuration, restarts the kubelet, and waits until its health port listens.
func restartWith(ctx context.Context, h host.Host, config []byte) error {
	if err := h.WriteFile(ctx, kubeletConfig, config, 0o644); err != nil {
		return err
	}
	if err := kube.RestartKubelet(ctx, h, nil); err != nil {
		return err
	}
	return kube.WaitListening(ctx, kubeletWait, h, kubeletPort)
}

// Verify observes again.
func (k *kubeletOptions) Verify(ctx context.Context, h host.Host) error {
	return action.Verify(ctx, h, k)
}

// Undo does nothing: the file is removed with the node.
func (*kubeletOptions) Undo(context.Context, host.Host) error { return nil }
