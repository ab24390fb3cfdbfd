package etcd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strconv"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// SetFlags returns the action that sets flags, such as the timers and the quota, of the etcd member on the control plane entry.
func SetFlags(api *kube.Client, entry *inventory.Host, flags map[string]string) phase.Action {
	return &etcdTimers{api: api, entry: entry, flags: flags}
}

// etcdTimers is the action that sets flags in the manifest of a running etcd member. The kubelet then restarts the member.
// The flags are the timers (heartbeat-interval and election-timeout), which kubeinit derives from the latency between the
// control planes, and optionally the quota of the database.
type etcdTimers struct {
	api   *kube.Client
	entry *inventory.Host
	flags map[string]string // the wanted values, by the flag's name without dashes in front
}

// String is the title of the step.
func (e *etcdTimers) String() string {
	if e.flags[kubeadm.EtcdQuotaFlag] != "" {
		return "etcd timers and quota"
	}
	return "etcd timers"
}

// checkQuota refuses a change of the quota if the member's database fills more than 90 % of the new quota.
func (e *etcdTimers) checkQuota(ctx context.Context, h host.Host, changes []phase.Change) error {
	if !slices.ContainsFunc(changes, func(c phase.Change) bool { return c.What == "etcd "+kubeadm.EtcdQuotaFlag }) {
		return nil
	}
	quota, _ := strconv.ParseInt(e.flags[kubeadm.EtcdQuotaFlag], 10, 64) // kubeadm.Cluster has formatted the number
	info, err := h.Stat(ctx, Database)
	if err == nil && info.Size > quota/10*9 {
		return cli.Faults(cli.Hint(fmt.Errorf("the etcd database of %s has %d MiB, so a quota of %d MiB would make etcd refuse writes", h.Name(), info.Size>>20, quota>>20),
			"raise etcd.quota in the inventory; or first free space with kubeinit etcd defrag"))
	}
	return err
}

const (
	manifestFile = "/etc/kubernetes/manifests/etcd.yaml"
	// newManifest is the temporary file for a changed manifest. In the manifest directory, the kubelet would run this file too.
	newManifest = "/etc/kubernetes/kubeinit-etcd-new.yaml"
)

// etcdCommand is where the manifest that kubeadm writes begins to list the flags.
var etcdCommand = regexp.MustCompile(`(?m)^( *)- etcd$`)

// amended returns the manifest with the wanted flags, and a change for each flag that differs.
func (e *etcdTimers) amended(manifest string) (string, []phase.Change, error) {
	var changes []phase.Change
	for _, name := range slices.Sorted(maps.Keys(e.flags)) {
		want := e.flags[name]
		flag := regexp.MustCompile(`(?m)^( *- --` + regexp.QuoteMeta(name) + `=)(\S*)$`)
		found := flag.FindStringSubmatch(manifest)
		switch {
		case found != nil && found[2] == want:
			continue
		case found != nil: // replace the flag's value
			manifest = flag.ReplaceAllString(manifest, "${1}"+want)
		case etcdCommand.MatchString(manifest): // add the flag below the line "- etcd", with the same indentation
			manifest = etcdCommand.ReplaceAllString(manifest, "$0\n${1}- --"+name+"="+want)
		default:
			return "", nil, fmt.Errorf("%s is not as kubeadm writes it: no list of flags begins with etcd", manifestFile)
		}
		change := phase.Change{What: "etcd " + name, To: want}
		if found != nil {
			change.From = found[2]
		}
		changes = append(changes, change)
	}
	return manifest, changes, nil
}

// Observe reports the flags that differ in the manifest. A control plane without a manifest needs no change: it joins in
// this run, and gets its flags from the ConfigMap kubeadm-config.
func (e *etcdTimers) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	text, err := h.ReadFile(ctx, manifestFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	_, changes, err := e.amended(string(text))
	return changes, errors.Join(err, e.checkQuota(ctx, h, changes))
}

// Apply changes the manifest, whereupon the kubelet restarts the member, and waits until
// it serves with the new flags.
func (e *etcdTimers) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if _, err := journal.From(ctx); err != nil {
		return err
	}
	if err := e.api.CheckEtcd(ctx); err != nil {
		return err
	}
	return e.set(ctx, h)
}

// set is Apply without the health check, for a caller that knows that the member may restart.
func (e *etcdTimers) set(ctx context.Context, h host.Host) error {
	text, err := h.ReadFile(ctx, manifestFile)
	if err != nil {
		return err
	}
	manifest, changes, err := e.amended(string(text))
	if err := errors.Join(err, e.checkQuota(ctx, h, changes)); err != nil || len(changes) == 0 {
		return err
	}
	if err := h.WriteFile(ctx, newManifest, []byte(manifest), 0o600); err != nil {
		return err
	}
	if _, err := h.Run(ctx, host.Command{Args: []string{"mv", "-f", newManifest, manifestFile}}); err != nil {
		return err
	}
	// The old member serves until the kubelet notices the manifest, so wait for the new process before the readiness check.
	for name, value := range e.flags {
		if err := kube.Poll(ctx, kube.ReadyTimeout, func() error { return checkRunsWith(ctx, h, name, value) }); err != nil {
			return err
		}
	}
	return kube.WaitReady(ctx, kube.ReadyTimeout, e.entry, h)
}

// checkRunsWith returns an error unless a process on h has the argument --name=value. The script gets name and value as
// separate arguments, so that the shell does not find itself.
func checkRunsWith(ctx context.Context, h host.Host, name, value string) error {
	const script = `for f in /proc/[0-9]*/cmdline; do tr '\0' '\n' 2>/dev/null <"$f" | grep -qxF -e "--$1=$2" && exit 0; done; exit 1`
	_, err := h.Run(ctx, host.Command{Args: []string{"sh", "-c", script, "kubeinit-runs", name, value}})
	if _, ran := errors.AsType[*host.ExitError](err); ran {
		return fmt.Errorf("%s: no etcd runs with --%s=%s", h.Name(), name, value)
	}
	return err
}

// Verify observes again.
func (e *etcdTimers) Verify(ctx context.Context, h host.Host) error { return action.Verify(ctx, h, e) }

// Undo does nothing: the previous timers suit the cluster no better.
func (*etcdTimers) Undo(context.Context, host.Host) error { return nil }
