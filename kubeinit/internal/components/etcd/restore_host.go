package etcd

import (
	"bytes"
	"context"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// A restore takes each etcd member through these steps: prepare, stop, switchData, start and end. The checks prepared,
// stopped, switched and started tell whether a step is done, so that an interrupted restore resumes.
//
// The checks read the progress from the directory kubeinit-restore-ID in etcd's data directory. That directory holds the
// new data after prepare (restorePrepared), is empty after switchData (restoreSwitched), and is gone after end.
// Each script gets kubeadm's directory as $1, etcd's data directory as $2, and the ID of the restore as $3.

// prepared reports whether a host has the new data, beside the old data or in its place.
func (r *restoreRun) prepared(ctx context.Context, h host.Host) (bool, error) {
	state, _, err := r.state(ctx, h)
	return state == restorePrepared || state == restoreSwitched, err
}

// minRevisionBump is the minimum by which the new etcd's revision exceeds the snapshot's, so that API watchers notice
// the change. Kubernetes' documentation advises this value (Operating etcd clusters, Restoring); it is more than a
// cluster writes in a month.
//
// The bump alone is not enough if an older snapshot is restored after a newer snapshot: a watcher such as kube-proxy has
// seen a higher revision, and stalls until etcd reaches that revision. Revisions therefore start at the current
// time in milliseconds, which grows faster than any cluster writes.
const minRevisionBump = 1_000_000_000

// revisionTTL is how long an interrupted restore keeps its revision if no host has been
// prepared yet.
const revisionTTL = time.Hour

// chooseRevision sets r.revision to the current time in milliseconds, unless an interrupted run has chosen a revision.
// earlier has the revision that such a run has recorded on each member, with 0 for none. begun says that a member is
// prepared or has switched.
//
// All members need the same revision, so with begun the earlier revision is always reused. Without begun, it is reused only
// if it is younger than revisionTTL.
func (r *restoreRun) chooseRevision(begun bool, earlier []int64) {
	now := time.Now().UnixMilli()
	r.revision = now
	for _, e := range earlier {
		if e > 0 && (begun || now-e < revisionTTL.Milliseconds()) {
			r.revision = e
			return
		}
	}
}

// prepareScript unpacks the snapshot for one member, and removes what abandoned restores left. After the arguments of
// restoreRun.script, $4 is the member's name, $5 its peer URL, $6 the initial cluster, $7 the revision and $8 minRevisionBump.
const prepareScript = etcdTools + `set -eu
dir=$2/kubeinit-restore-$3 new=$2/kubeinit-new
umask 077
trap 'rm -rf "$new" "$dir.db"; unmount' EXIT
trap 'exit 1' HUP INT TERM
utl=$(tool etcdutl)
rm -rf "$new"
has=$("$utl" snapshot status -w fields "$dir.db" | sed -n 's/^"Revision" : //p')
bump=$(($7 - has))
[ "$bump" -ge "$8" ] || bump=$8
"$utl" snapshot restore "$dir.db" --data-dir="$new" --name="$4" --initial-advertise-peer-urls="$5" --initial-cluster="$6" --initial-cluster-token="kubeinit-$3" --bump-revision="$bump" --mark-compacted
for old in "$2"/kubeinit-restore-*; do case $old in "$dir".*) ;; *) rm -rf "$old" ;; esac; done
sync
mv "$new" "$dir"
`

// prepare records the revision on a host, uploads the snapshot, and unpacks it beside the data of the running etcd.
func (r *restoreRun) prepare(ctx context.Context, h host.Host, log func(string)) error {
	m := r.members[slices.IndexFunc(r.members, func(m restoreMember) bool { return m.host == h })]
	// Check the tool before an upload that may take minutes.
	if _, err := h.Run(ctx, r.script("restore-tool", etcdTools+"trap unmount EXIT\ntool etcdutl")); err != nil {
		return err
	}
	if err := h.WriteFile(ctx, path.Join(kube.EtcdData, "kubeinit-restore-"+r.id+".revision"), []byte(strconv.FormatInt(r.revision, 10)), 0o600); err != nil {
		return err
	}
	if err := r.upload(ctx, h, r.Snapshot); err != nil {
		return err
	}
	c := r.script("restore", prepareScript, m.name, m.peer, r.initialCluster, strconv.FormatInt(r.revision, 10), strconv.Itoa(minRevisionBump))
	c.Output = log
	_, err := host.RunUnit(ctx, h, "restore", c)
	return err
}

// stopped reports whether etcd and the API server have stopped on a host. The result is also true once the new data is
// in place, because the pods then run again or are about to.
func (r *restoreRun) stopped(ctx context.Context, h host.Host) (bool, error) {
	state, activePods, err := r.state(ctx, h)
	return state == restoreSwitched || len(activePods) == 0, err
}

// stopScript parks the manifests and waits until the processes have exited: they close their
// ports before they have flushed everything. A process must stay away for three polls: the kubelet
// still restarts a container that it was killing for a failed liveness probe.
// $4 is the timeout in seconds, and the further arguments name the pods.
const stopScript = kube.ProcessesFunc + `set -u
etc=$1 left=$4
shift 4
for p; do
	[ ! -e "$etc/manifests/$p.yaml" ] || mv -f "$etc/manifests/$p.yaml" "$etc/kubeinit-$p.yaml" || exit
	gone=0
	while :; do
		if [ -z "$(processes "$p" "=$etc/pki/")" ]; then
			gone=$((gone + 1))
			[ "$gone" -lt 3 ] || break
		else
			[ "$left" -gt 0 ] || { echo "$p did not stop" >&2; exit 1; }
			gone=0 left=$((left - 1))
		fi
		sleep 1
	done
done
`

// stop stops the API server and then etcd. The API server comes first, because it would keep writing until etcd is gone.
func (r *restoreRun) stop(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	// If the host is reset before the pods start again, the rollback must delete the parked manifests.
	if err := intent.Keep(ctx, journal.Before{
		Type: journal.TypeCommand, Name: "manifests that lie aside", Commands: [][]string{{"rm", "-f", parkedManifest("etcd"), parkedManifest("kube-apiserver")}},
	}); err != nil {
		return err
	}
	c := r.script("restore-stop", stopScript, strconv.Itoa(2*kube.StopSeconds), "kube-apiserver", "etcd")
	c.Output = log
	_, err = host.RunUnit(ctx, h, "restore-stop", c)
	return err
}

// switched reports whether the new data is in place on a host.
func (r *restoreRun) switched(ctx context.Context, h host.Host) (bool, error) {
	state, _, err := r.state(ctx, h)
	return state == restoreSwitched, err
}

// beforeDir is where a member's old data is kept; the name ends with a timestamp.
const beforeDir = kube.EtcdData + "/kubeinit-before-…"

// switchScript moves the old data aside, and puts the new data in its place. The script can be killed at any point: it
// moves the old data only while the new data is present.
const switchScript = `set -eu
dir=$2/kubeinit-restore-$3
[ -e "$dir/member" ] || exit 0
if [ -e "$2/member" ]; then
	before=$2/kubeinit-before-$(date -u +%Y%m%dT%H%M%SZ)
	mkdir -m 700 "$before"
	mv "$2/member" "$before/member"
	echo "the old data lies in $before"
fi
mv "$dir/member" "$2/member"
sync
`

// switchData installs the snapshot's encryption keys, if there are any, and replaces the old data by the new data.
func (r *restoreRun) switchData(ctx context.Context, h host.Host, log func(string)) error {
	if r.Keys != nil {
		if err := r.replaceKeys(ctx, h); err != nil {
			return err
		}
	}
	c := r.script("restore-switch", switchScript)
	c.Output = log
	_, err := h.Run(ctx, c)
	return err
}

// replaceKeys installs the snapshot's encryption keys. The current keys stay beside the old data,
// which is unreadable without them.
func (r *restoreRun) replaceKeys(ctx context.Context, h host.Host) error {
	old, err := h.ReadFile(ctx, encryption.File)
	if err != nil || bytes.Equal(old, r.Keys) {
		return err
	}
	kept := path.Join(kube.EtcdData, "kubeinit-encryption-before-"+time.Now().UTC().Format("20060102T150405Z")+".yaml")
	if err := h.WriteFile(ctx, kept, old, 0o600); err != nil {
		return err
	}
	return h.WriteFile(ctx, encryption.File, r.Keys, 0o600)
}

// started returns the check whether a pod's manifest is back in its place after the switch to the new data.
func (r *restoreRun) started(pod string) func(context.Context, host.Host) (bool, error) {
	return func(ctx context.Context, h host.Host) (bool, error) {
		state, activePods, err := r.state(ctx, h)
		return state == restoreSwitched && slices.Contains(activePods, pod), err
	}
}

// start returns the function that moves a pod's parked manifest back, so that the kubelet starts the pod.
func (r *restoreRun) start(pod string) func(context.Context, host.Host, func(string)) error {
	return func(ctx context.Context, h host.Host, _ func(string)) error {
		_, err := h.Run(ctx, host.Command{Args: []string{"mv", "-f", parkedManifest(pod), path.Join(kube.Dir, "manifests", pod+".yaml")}})
		return err
	}
}

// startAPIServer starts the API server of a host, and waits until it is ready.
func (r *restoreRun) startAPIServer(ctx context.Context, h host.Host, log func(string)) error {
	if err := r.start("kube-apiserver")(ctx, h, log); err != nil {
		return err
	}
	return kube.WaitReady(ctx, kube.ReadyTimeout, r.Inventory.Host(h.Name()), h)
}

// updateNodes deletes the Nodes of the dead hosts. It also gives each member the labels and the taint that kubeadm gives a
// control plane (cmd/kubeadm/app/phases/markcontrolplane), because the snapshot may not know a member as a control plane.
func (r *restoreRun) updateNodes(ctx context.Context, h host.Host, log func(string)) error {
	for _, m := range r.members {
		if err := kube.WaitReady(ctx, kube.ReadyTimeout, m.entry, m.host); err != nil {
			return err
		}
	}
	for _, name := range r.Dead {
		if _, err := h.Run(ctx, kube.Kubectl("delete", "node", name, "--ignore-not-found")); err != nil {
			return err
		}
	}
	for _, m := range r.members {
		if err := kube.Poll(ctx, kube.ReadyTimeout, func() error {
			_, err := h.Run(ctx, kube.Kubectl("label", "--overwrite", "node", m.entry.Name,
				kubeadm.ControlPlaneTaint+"=", "node.kubernetes.io/exclude-from-external-load-balancers="))
			return err
		}); err != nil {
			return err
		}
		if m.entry.Is(inventory.Worker) {
			continue // a control plane that is also a worker runs ordinary pods, and so gets no taint
		}
		if _, err := h.Run(ctx, kube.Kubectl("taint", "--overwrite", "node", m.entry.Name, kubeadm.ControlPlaneTaint+":NoSchedule")); err != nil {
			return err
		}
	}
	return nil
}

// end removes the restore's marker files.
func (r *restoreRun) end(ctx context.Context, h host.Host, _ func(string)) error {
	_, err := h.Run(ctx, r.script("restore-end", `rm -rf "$2/kubeinit-restore-$3" "$2/kubeinit-restore-$3.revision"`))
	return err
}
