package etcd

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/encryption"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// Restore creates a new etcd cluster from a snapshot, on the remaining control planes.
//
// Everything that can fail for lack of disk space or tools is done while the old etcd runs.
// Then all API servers and members stop, so that no write goes to the old data; each member
// gets its new data, and they start again. The old data is kept.
type Restore struct {
	Inventory *inventory.Inventory
	// Hosts are the reachable hosts, including every control plane that is not dead.
	Hosts map[string]host.Host
	// Dead are control planes that will not come back with their data.
	Dead []string
	// Snapshot is what CheckSnapshot returned.
	Snapshot action.Content
	// Keys is the encryption.File that belongs to the snapshot. If Keys is nil, the control planes keep their own file.
	Keys []byte
}

// restoreRun is a Restore in progress. This file plans its steps, and restore_host.go has what each step does on a host.
//
// The directory kubeinit-restore-ID in etcd's data directory records the progress of a host. It first holds the new
// data (restorePrepared), is empty once the new data is in place (restoreSwitched), and is finally removed (restoreNone).
type restoreRun struct {
	Restore
	id             string // a hash of the snapshot and the members, so that only the same restore resumes
	initialCluster string // the value of etcd's --initial-cluster
	members        []restoreMember
	api            *kube.Client
	// revision is approximately the first revision of the new etcd. It is far above the snapshot's revision, so that API
	// watchers notice the restore; see minRevisionBump.
	revision int64
}

// restoreMember is a member of the new etcd.
type restoreMember struct {
	entry      *inventory.Host
	host       host.Host
	name, peer string // the member's name and peer URL, from its manifest
	finished   bool   // an earlier run has completed all steps on this host
}

var (
	nameFlag = regexp.MustCompile(`(?m)^ *- --name=(\S+)$`)
	peerFlag = regexp.MustCompile(`(?m)^ *- --initial-advertise-peer-urls=(\S+)$`)
)

// Steps inspects the control planes and returns the steps. An interrupted restore of the same
// snapshot on the same members resumes.
func (r Restore) Steps(ctx context.Context) ([]phase.Step, error) {
	run := &restoreRun{Restore: r, api: kube.NewClient(r.Inventory, r.Hosts, "")}
	var peers []string
	for _, entry := range r.Inventory.With(inventory.ControlPlane) {
		h := r.Hosts[entry.Name]
		if h == nil || slices.Contains(r.Dead, entry.Name) {
			continue
		}
		m, err := readRestoreMember(ctx, entry, h)
		if errors.Is(err, fs.ErrNotExist) {
			continue // this control plane has yet to join
		}
		if err != nil {
			return nil, err
		}
		run.members = append(run.members, m)
		peers = append(peers, m.name+"="+m.peer)
	}
	if len(run.members) == 0 {
		return nil, cli.Hint(errors.New("no reachable control plane has an etcd member"),
			"kubeinit restore rebuilds a control plane from a file of kubeinit backup")
	}
	if err := run.checkKeys(ctx); err != nil {
		return nil, err
	}
	run.initialCluster = strings.Join(peers, ",")
	run.id = fmt.Sprintf("%.12x", sha256.Sum256([]byte(r.Snapshot.SHA256+" "+run.initialCluster)))
	if err := run.readProgress(ctx); err != nil {
		return nil, err
	}
	return run.steps(), nil
}

// checkKeys refuses a snapshot whose Secrets an API server could not decrypt. If the snapshot has encrypted Secrets or comes
// with r.Keys, each member must have an encryption.File. Without r.Keys, that file must also have the snapshot's newest key.
func (r *restoreRun) checkKeys(ctx context.Context) error {
	from, err := r.Snapshot.Open()
	if err != nil {
		return err
	}
	defer from.Close()
	key, err := encryption.NewestKey(from) // the number of the key, or 0 if no Secret is encrypted
	unencrypted := key == 0 && r.Keys == nil
	if err != nil || unencrypted {
		return err
	}
	for _, m := range r.members {
		text, err := m.host.ReadFile(ctx, encryption.File)
		if errors.Is(err, fs.ErrNotExist) {
			return cli.Hint(fmt.Errorf("the snapshot's Secrets are encrypted, and %s has no %s", m.entry.Name, encryption.File),
				"set encryptSecrets: true in the inventory, run kubeinit apply, then kubeinit restore with a file of kubeinit backup")
		}
		if err != nil {
			return err
		}
		// The host's own keys matter only if r.Keys does not replace them.
		if err := encryption.CheckKey(text, key); err != nil && r.Keys == nil {
			return cli.Hint(fmt.Errorf("%s: %w", m.entry.Name, err),
				"the key was rotated; use kubeinit restore with a file of kubeinit backup, which holds its own keys")
		}
	}
	return nil
}

// readRestoreMember reads the name and the peer URL of a member from its manifest, which an interrupted restore may have
// parked. The error matches fs.ErrNotExist if the host has no member.
func readRestoreMember(ctx context.Context, entry *inventory.Host, h host.Host) (restoreMember, error) {
	text, err := h.ReadFile(ctx, manifestFile)
	if errors.Is(err, fs.ErrNotExist) {
		text, err = h.ReadFile(ctx, parkedManifest("etcd"))
	}
	if err != nil {
		return restoreMember{}, err
	}
	name, peer := nameFlag.FindSubmatch(text), peerFlag.FindSubmatch(text)
	if name == nil || peer == nil {
		return restoreMember{}, fmt.Errorf("%s: %s is not as kubeadm writes it: it has no --name or --initial-advertise-peer-urls", h.Name(), manifestFile)
	}
	return restoreMember{entry: entry, host: h, name: string(name[1]), peer: string(peer[1])}, nil
}

// parkedManifest is where the manifest of a stopped static pod is kept. Certificate renewal
// uses the same path.
func parkedManifest(pod string) string { return path.Join(kube.Dir, "kubeinit-"+pod+".yaml") }

// The progress of a host.
const (
	restoreNone     = "none"     // not started, or finished
	restorePrepared = "prepared" // the new data is next to the old
	restoreSwitched = "switched" // the new data is in its place
)

// stateScript prints a host's progress. For etcd and the API server, it then prints the pod's name if the manifest is in
// place, or "stopping" if the manifest is gone and the process has yet to exit. Last, it prints the recorded revision, if any.
const stateScript = kube.ProcessesFunc + `dir=$2/kubeinit-restore-$3
if [ ! -d "$dir" ]; then echo none; elif [ -e "$dir/member" ]; then echo prepared; else echo switched; fi
for p in etcd kube-apiserver; do
	if [ -e "$1/manifests/$p.yaml" ]; then echo "$p"; elif [ -n "$(processes "$p" "=$1/pki/")" ]; then echo stopping; fi
done
[ ! -e "$dir.revision" ] || cat "$dir.revision"`

// script returns the command that runs a shell script. The script gets kubeadm's directory as $1, etcd's data directory
// as $2, the ID of the restore as $3, and then the arguments in more.
func (r *restoreRun) script(name, text string, more ...string) host.Command {
	return host.Command{Args: append([]string{"sh", "-c", text, "kubeinit-" + name, kube.Dir, kube.EtcdData, r.id}, more...)}
}

// state is stateAndRevision without the revision.
func (r *restoreRun) state(ctx context.Context, h host.Host) (state string, activePods []string, err error) {
	state, activePods, _, err = r.stateAndRevision(ctx, h)
	return state, activePods, err
}

// stateAndRevision runs stateScript on a host. state is restoreNone, restorePrepared or restoreSwitched. activePods has the
// script's word for each pod that has not stopped. revision is the revision that an earlier run has chosen, or 0.
func (r *restoreRun) stateAndRevision(ctx context.Context, h host.Host) (state string, activePods []string, revision int64, err error) {
	out, err := h.Run(ctx, r.script("restore-state", stateScript))
	words := strings.Fields(out.Stdout)
	if err != nil || len(words) == 0 {
		return "", nil, 0, errors.Join(err, fmt.Errorf("%s: cannot determine the progress of the restore", h.Name()))
	}
	for _, w := range words[1:] {
		if n, err := strconv.ParseInt(w, 10, 64); err == nil {
			revision = n
			continue
		}
		activePods = append(activePods, w)
	}
	return words[0], activePods, revision, nil
}

// readProgress reads how far an earlier run has come. It chooses the revision, and marks the members that the earlier run
// has completed.
//
// restoreNone means either "not started" or "finished". No member switches before all members are prepared. So if some member
// has switched and no member is still prepared, the members in restoreNone have finished.
func (r *restoreRun) readProgress(ctx context.Context) error {
	states, revisions := make([]string, len(r.members)), make([]int64, len(r.members))
	for i, m := range r.members {
		var err error
		if states[i], _, revisions[i], err = r.stateAndRevision(ctx, m.host); err != nil {
			return err
		}
	}
	begun := slices.ContainsFunc(states, func(s string) bool { return s != restoreNone })
	r.chooseRevision(begun, revisions)
	allSwitched := slices.Contains(states, restoreSwitched) && !slices.Contains(states, restorePrepared)
	for i := range r.members {
		r.members[i].finished = allSwitched && states[i] == restoreNone
	}
	return nil
}

// steps returns the steps in dependency order. Each stage waits until the previous stage is complete on all hosts:
//
//  1. data: each member unpacks the snapshot beside the old data.
//  2. stop: each member stops its API server and etcd.
//  3. switch: each member replaces the old data by the new data.
//  4. etcd, then api: each member starts these pods again.
//  5. kubelet: every reachable node restarts its kubelet, which registers its Node if the snapshot lacks that Node.
//  6. nodes: the first member deletes the Nodes of the dead hosts, and marks the members as control planes.
//  7. end: each member removes its record of the progress.
func (r *restoreRun) steps() []phase.Step {
	var out []phase.Step
	// add appends a step for one host, and returns the ID of the step.
	add := func(m restoreMember, name string, a *restoreStep, needs []string) string {
		a.run, a.member = r, m
		id := fmt.Sprintf("%s/%s/%s", phase.Restore, m.entry.Name, name)
		out = append(out, phase.Step{ID: id, Phase: phase.Restore, Host: m.entry.Name, Action: a, Needs: needs})
		return id
	}
	// addForMembers appends a copy of a step for each member, and returns the IDs of the steps.
	addForMembers := func(name string, a restoreStep, needs []string) (ids []string) {
		for _, m := range r.members {
			own := a
			ids = append(ids, add(m, name, &own, needs))
		}
		return ids
	}
	content := fmt.Sprintf("from a snapshot of %d bytes, sha256 %.16s…", r.Snapshot.Size, r.Snapshot.SHA256)
	// last has the IDs of the previous stage, for which the next stage waits.
	last := addForMembers("data", restoreStep{what: "new etcd data", to: content, done: r.prepared, do: r.prepare}, nil)
	last = addForMembers("stop", restoreStep{what: "API server and etcd", from: "running", to: "stopped", done: r.stopped, do: r.stop}, last)
	last = addForMembers("switch", restoreStep{
		what: "etcd data", destroys: "all API changes made after the snapshot", to: "restored; the old data is kept in " + beforeDir,
		done: r.switched, do: r.switchData,
	}, last)
	last = addForMembers("etcd", restoreStep{
		what: "etcd", to: "a new cluster of " + r.memberNames(), done: r.started("etcd"), do: r.start("etcd"),
	}, last)
	last = addForMembers("api", restoreStep{what: "API server", to: "running", done: r.started("kube-apiserver"), do: r.startAPIServer}, last)
	apiSteps := last
	for _, h := range r.Inventory.Nodes() {
		if r.Hosts[h.Name] != nil && !slices.Contains(r.Dead, h.Name) {
			node := restoreMember{entry: h, host: r.Hosts[h.Name]} // possibly a worker; add needs only the host
			last = append(last, add(node, "kubelet", &restoreStep{what: "kubelet", to: "restarted", do: kube.RestartKubelet}, apiSteps))
		}
	}
	nodes := restoreStep{what: "control-plane nodes", to: r.memberNames(), do: r.updateNodes}
	if len(r.Dead) > 0 {
		nodes.to += ", without " + strings.Join(r.Dead, " and ")
	}
	last = []string{add(r.members[0], "nodes", &nodes, last)}
	addForMembers("end", restoreStep{what: "restore", to: "finished", do: r.end}, last)
	return out
}

// memberNames returns the host names of the members, separated by commas.
func (r *restoreRun) memberNames() string {
	var names []string
	for _, m := range r.members {
		names = append(names, m.entry.Name)
	}
	return strings.Join(names, ", ")
}

// restoreStep is the action for one step of a restore on one host.
type restoreStep struct {
	run    *restoreRun
	member restoreMember
	// what, from, to and destroys are the fields of the phase.Change that Observe reports.
	what, from, to string
	destroys       string
	// done reports whether the host has completed the step. If done is nil, the step is pending until the restore has finished.
	done func(ctx context.Context, h host.Host) (bool, error)
	// do carries out the step.
	do func(ctx context.Context, h host.Host, log func(string)) error
}

// String names what changes.
func (s *restoreStep) String() string { return s.what }

// Observe reports the step's change, unless the host has completed the step.
func (s *restoreStep) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	if s.member.finished {
		return nil, nil
	}
	if s.done != nil {
		if done, err := s.done(ctx, h); err != nil || done {
			return nil, err
		}
	}
	return []phase.Change{{What: s.what, From: s.from, To: s.to, Destroys: s.destroys}}, nil
}

// Apply carries out the step. An error without a hint gets the hint that the restore can be resumed.
func (s *restoreStep) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if _, err := journal.From(ctx); err != nil {
		return err
	}
	err := scriptError(s.do(ctx, h, log))
	if _, hinted := errors.AsType[*cli.Error](err); err != nil && !hinted {
		err = cli.Hint(err, "run the same command again to resume")
	}
	return err
}

// scriptError reduces a script's error to its last line of output; the script's text does not
// help the user.
func scriptError(err error) error {
	if exit, ran := errors.AsType[*host.ExitError](err); ran && len(exit.Tail) > 0 {
		return fmt.Errorf("%s: %s", exit.Host, exit.Tail[len(exit.Tail)-1])
	}
	return err
}

// Verify observes again. A step without done cannot be verified.
func (s *restoreStep) Verify(ctx context.Context, h host.Host) error {
	if s.done == nil {
		return nil
	}
	return action.Verify(ctx, h, s)
}

// Undo does nothing: what a restore leaves is removed with the cluster.
func (*restoreStep) Undo(context.Context, host.Host) error { return nil }
