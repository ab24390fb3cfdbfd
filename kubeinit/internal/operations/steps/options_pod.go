package steps

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// podOptions is the action that sets the flags of a running control-plane component. It edits the component's static pod
// manifest, which makes the kubelet restart the pod. If the pod does not come up, the action restores the old manifest.
type podOptions struct {
	api       *kube.Client
	of        *inventory.Host // the control plane
	cluster   kubeadm.Cluster
	component kubeadm.Component
}

// String is the title of the step.
func (o *podOptions) String() string { return "flags of " + string(o.component) }

func (o *podOptions) manifest() string {
	return path.Join(kube.Dir, "manifests", string(o.component)+".yaml")
}

// Observe compares the flags in the manifest. A host without a manifest needs no change: a control plane that joins in
// this run gets its flags from the ConfigMap kubeadm-config.
func (o *podOptions) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	text, err := h.ReadFile(ctx, o.manifest())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	_, _, diffs, err := o.cluster.AmendPod(o.component, text)
	return changesOf(diffs), err
}

// optionWait is how long a control-plane component may take to serve with new flags.
const optionWait = 3 * time.Minute

// Apply changes the manifest, so that the kubelet restarts the pod. If the pod does not come
// up, the flags are rolled back.
func (o *podOptions) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	old, err := h.ReadFile(ctx, o.manifest())
	if err != nil {
		return err
	}
	text, command, _, err := o.cluster.AmendPod(o.component, old)
	if err != nil {
		return err
	}
	if err := o.api.CheckEtcd(ctx); err != nil {
		return err
	}
	earlier, err := o.containerLogs(ctx, h)
	if err != nil {
		return err
	}
	if err := o.replace(ctx, h, text); err != nil {
		return err
	}
	err = o.waitServing(ctx, h, command, earlier)
	if err == nil || ctx.Err() != nil {
		return err
	}
	// The component does not serve with the new flags. Its log is read before the rollback starts another container.
	logLine := lastLogLine(ctx, h, string(o.component))
	log(o.String() + " are rolled back")
	if undoErr := o.replace(ctx, h, old); undoErr != nil {
		return errors.Join(err, undoErr)
	}
	readyErr := kube.WaitReady(ctx, optionWait, o.of, h)
	err = errors.Join(err, readyErr)
	return cli.Hint(fmt.Errorf("%s does not run with its new flags, which were rolled back: %s: %w", o.component, logLine, err),
		"correct cluster.apiServer in the inventory, then apply")
}

// maxStarts is the number of starts that shows a crash loop. The kubelet restarts a container at once, and again after
// 10 s (Kubernetes, Pod Lifecycle, Container restarts).
const maxStarts = 3

// waitServing waits until a process runs with the command line command, and the host's API server is ready. It fails early
// in a crash loop, which it detects by counting new log files. earlier lists the log files from before the manifest changed.
func (o *podOptions) waitServing(ctx context.Context, h host.Host, command, earlier []string) error {
	starts := map[string]bool{} // The logs are collected across polls, because the kubelet deletes old logs.
	err := kube.Poll(ctx, optionWait, func() error {
		logs, err := o.containerLogs(ctx, h)
		if err != nil {
			return err
		}
		for _, file := range logs {
			if !slices.Contains(earlier, file) {
				starts[file] = true
			}
		}
		if len(starts) >= maxStarts {
			return nil // This ends the polling. The crash loop is reported below.
		}
		if err := runsAs(ctx, h, command); err != nil {
			return err
		}
		if err := kube.Ready(ctx, o.of, h); err != nil {
			return kube.Progress(1, err) // The process runs with the new flags, which counts as progress for Poll.
		}
		return nil
	})
	if len(starts) >= maxStarts {
		return fmt.Errorf("%s: the kubelet has started the container %d times", h.Name(), len(starts))
	}
	return err
}

// containerLogs lists the component's log files. Each start of a container has a file of its own, named after the
// restart count.
func (o *podOptions) containerLogs(ctx context.Context, h host.Host) ([]string, error) {
	const script = `ls /var/log/pods/kube-system_"$1"-*/"$1"/*.log 2>/dev/null; true`
	out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", script, "kubeinit-logs", string(o.component)}})
	return strings.Fields(out.Stdout), err
}

// replace replaces a manifest atomically: the kubelet watches the directory.
func (o *podOptions) replace(ctx context.Context, h host.Host, text []byte) error {
	fresh := path.Join(kube.Dir, "kubeinit-"+string(o.component)+"-new.yaml")
	if err := h.WriteFile(ctx, fresh, text, 0o600); err != nil {
		return err
	}
	_, err := h.Run(ctx, host.Command{Args: []string{"mv", "-f", fresh, o.manifest()}})
	return err
}

// runsAs fails unless the host has a process with exactly this command line.
func runsAs(ctx context.Context, h host.Host, command []string) error {
	const script = `want=$(cat); for f in /proc/[0-9]*/cmdline; do [ "$(tr '\0' '\n' 2>/dev/null <"$f")" != "$want" ] || exit 0; done; exit 1`
	_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", script, "kubeinit-runs-as"}, Stdin: strings.NewReader(strings.Join(command, "\n"))})
	if _, ran := errors.AsType[*host.ExitError](err); ran {
		return fmt.Errorf("%s: no %s runs with the new flags", h.Name(), command[0])
	}
	return err
}

// lastLogLine returns the last log line of a control-plane pod. The newest container may have written nothing yet.
func lastLogLine(ctx context.Context, h host.Host, pod string) string {
	const script = `for f in $(ls -t /var/log/pods/kube-system_"$1"-*/*/*.log | head -n 2); do tail -n 1 "$f" | cut -d ' ' -f 4- | grep . && break; done`
	out, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", script, "kubeinit-last-words", pod}})
	if text := strings.TrimSpace(out.Stdout); err == nil && text != "" {
		return text
	}
	return "no log output"
}

// Verify observes again.
func (o *podOptions) Verify(ctx context.Context, h host.Host) error { return action.Verify(ctx, h, o) }

// Undo does nothing: the change is removed with the cluster.
func (*podOptions) Undo(context.Context, host.Host) error { return nil }
