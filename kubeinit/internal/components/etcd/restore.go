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
	// Dead are control planes that will not come back as they are.
	Dead []string
	// Snapshot is what CheckSnapshot returned.
	Snapshot action.Content
	// Keys is the snapshot's encryption.File. With nil, the control planes keep theirs.
	Keys []byte
}

// restoreRun is a Restore in progress. A host's progress is recorded by a directory in etcd's
// data directory, named after snapshot and members: it holds the new data, then is empty, and
// is finally removed.
type restoreRun struct {
	Restore
	id      string
	cluster string // --initial-cluster
	members []restoreMember
	api     *kube.Client
	// revision is approximately the first revision of the new etcd.
	revision int64
}

// restoreMember is a member of the new etcd.
type restoreMember struct {
	of         *inventory.Host
	h          host.Host
	name, peer string // as its manifest has them
	finished   bool   // an earlier run did everything here
}

var (
	nameFlag = regexp.MustCompile(`(?m)^ *- --name=(\S+)$`)
	peerFlag = regexp.MustCompile(`(?m)^ *- --initial-advertise-peer-urls=(\S+)$`)
)

// Steps inspects the control planes and returns the steps. An interrupted restore of the same
// snapshot on the same members resumes.
func (r Restore) Steps(ctx context.Context) ([]phase.Step, error) {
	x := &restoreRun{Restore: r, api: kube.NewClient(r.Inventory, r.Hosts, "")}
	var peers []string
	for _, of := range r.Inventory.With(inventory.ControlPlane) {
		h := r.Hosts[of.Name]
		if h == nil || slices.Contains(r.Dead, of.Name) {
			continue
		}
		m, err := readRestoreMember(ctx, of, h)
		if errors.Is(err, fs.ErrNotExist) {
			continue // it has yet to join
		}
		if err != nil {
			return nil, err
		}
		x.members, peers = append(x.members, m), append(peers, m.name+"="+m.peer)
	}
	if len(x.members) == 0 {
		return nil, cli.Hint(errors.New("no reachable control plane has an etcd member"), "kubeinit restore rebuilds a control plane from a file of kubeinit backup")
	}
	if err := x.checkKeys(ctx); err != nil {
		return nil, err
	}
	x.cluster = strings.Join(peers, ",")
	x.id = fmt.Sprintf("%.12x", sha256.Sum256([]byte(r.Snapshot.SHA256+" "+x.cluster)))
	if err := x.findFinished(ctx); err != nil {
		return nil, err
	}
	return x.steps(), nil
}

// checkKeys refuses a snapshot whose Secrets an API server could not decrypt.
func (r *restoreRun) checkKeys(ctx context.Context) error {
	from, err := r.Snapshot.Open()
	if err != nil {
		return err
	}
	defer from.Close()
	key, err := encryption.NewestKey(from)
	if err != nil || key == 0 && r.Keys == nil {
		return err
	}
	for _, m := range r.members {
		text, err := m.h.ReadFile(ctx, encryption.File)
		if errors.Is(err, fs.ErrNotExist) {
			return cli.Hint(fmt.Errorf("the snapshot's Secrets are encrypted, and %s has no %s", m.of.Name, encryption.File),
				"set encryptSecrets: true in the inventory, run kubeinit apply, then kubeinit restore with a file of kubeinit backup")
		}
		if err != nil {
			return err
		}
		if err := encryption.CheckKey(text, key); err != nil && r.Keys == nil {
			return cli.Hint(fmt.Errorf("%s: %w", m.of.Name, err), "the key was rotated; use kubeinit restore with a file of kubeinit backup, which holds its own keys")
		}
	}
	return nil
}

func readRestoreMember(ctx context.Context, of *inventory.Host, h host.Host) (restoreMember, error) {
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
	return restoreMember{of: of, h: h, name: string(name[1]), peer: string(peer[1])}, nil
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

// stateScript prints a host's progress, which of the two manifests are in place, and whether a
// pod without one has yet to exit.
const stateScript = kube.ProcessesFunc + `dir=$2/kubeinit-restore-$3
if [ ! -d "$dir" ]; then echo none; elif [ -e "$dir/member" ]; then echo prepared; else echo switched; fi
for p in etcd kube-apiserver; do
	if [ -e "$1/manifests/$p.yaml" ]; then echo "$p"; elif [ -n "$(processes "$p" "=$1/pki/")" ]; then echo stopping; fi
done
[ ! -e "$dir.revision" ] || cat "$dir.revision"`

// script returns a shell command with the control plane's directories and the restore's ID as
// arguments.
func (r *restoreRun) script(name, text string, more ...string) host.Command {
	return host.Command{Args: append([]string{"sh", "-c", text, "kubeinit-" + name, kube.Dir, kube.EtcdData, r.id}, more...)}
}

func (r *restoreRun) state(ctx context.Context, h host.Host) (state string, runs []string, err error) {
	state, runs, _, err = r.look(ctx, h)
	return state, runs, err
}

// look also returns the revision that an earlier run has chosen, 0 if there is none.
func (r *restoreRun) look(ctx context.Context, h host.Host) (state string, runs []string, revision int64, err error) {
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
		runs = append(runs, w)
	}
	return words[0], runs, revision, nil
}

// findFinished marks the members that an earlier run completed. No member switches before all
// are prepared, so if one has switched and none is still prepared, those in neither state have
// finished.
func (r *restoreRun) findFinished(ctx context.Context) error {
	states, revisions := make([]string, len(r.members)), make([]int64, len(r.members))
	for i, m := range r.members {
		var err error
		if states[i], _, revisions[i], err = r.look(ctx, m.h); err != nil {
			return err
		}
	}
	r.chooseRevision(slices.ContainsFunc(states, func(s string) bool { return s != restoreNone }), revisions)
	for i := range r.members {
		r.members[i].finished = states[i] == restoreNone && slices.Contains(states, restoreSwitched) && !slices.Contains(states, restorePrepared)
	}
	return nil
}

// steps returns the steps in dependency order.
func (r *restoreRun) steps() []phase.Step {
	var out []phase.Step
	add := func(m restoreMember, name string, a *restoreStep, needs []string) string {
		a.r, a.of = r, m
		s := phase.Step{ID: fmt.Sprintf("%s/%s/%s", phase.Restore, m.of.Name, name), Phase: phase.Restore, Host: m.of.Name, Action: a, Needs: needs}
		out = append(out, s)
		return s.ID
	}
	each := func(name string, a restoreStep, needs []string) (ids []string) {
		for _, m := range r.members {
			own := a
			ids = append(ids, add(m, name, &own, needs))
		}
		return ids
	}
	content := fmt.Sprintf("from a snapshot of %d bytes, sha256 %.16s…", r.Snapshot.Size, r.Snapshot.SHA256)
	last := each("data", restoreStep{what: "new etcd data", to: content, done: r.prepared, do: r.prepare}, nil)
	last = each("stop", restoreStep{what: "API server and etcd", from: "running", to: "stopped", done: r.stopped, do: r.stop}, last)
	last = each("switch", restoreStep{what: "etcd data", destroys: "all API changes made after the snapshot", to: "restored; the old data is kept in " + beforeDir, done: r.switched, do: r.exchange}, last)
	last = each("etcd", restoreStep{what: "etcd", to: "a new cluster of " + r.names(), done: r.runs("etcd"), do: r.start("etcd")}, last)
	last = each("api", restoreStep{what: "API server", to: "running", done: r.runs("kube-apiserver"), do: r.serve}, last)
	for _, h := range r.Inventory.Nodes() {
		if r.Hosts[h.Name] != nil && !slices.Contains(r.Dead, h.Name) {
			last = append(last, add(restoreMember{of: h, h: r.Hosts[h.Name]}, "kubelet", &restoreStep{what: "kubelet", to: "restarted", do: kube.RestartKubelet}, last[:len(r.members)]))
		}
	}
	nodes := restoreStep{what: "control-plane nodes", to: r.names(), do: r.updateNodes}
	if len(r.Dead) > 0 {
		nodes.to += ", without " + strings.Join(r.Dead, " and ")
	}
	last = []string{add(r.members[0], "nodes", &nodes, last)}
	each("end", restoreStep{what: "restore", to: "finished", do: r.end}, last)
	return out
}

func (r *restoreRun) names() string {
	var names []string
	for _, m := range r.members {
		names = append(names, m.of.Name)
	}
	return strings.Join(names, ", ")
}

// restoreStep is one step of a restore.
type restoreStep struct {
	r              *restoreRun
	of             restoreMember
	what, from, to string
	destroys       string
	done           func(ctx context.Context, h host.Host) (bool, error) // nil: pending until the restore has finished
	do             func(ctx context.Context, h host.Host, log func(string)) error
}

// String names what changes.
func (s *restoreStep) String() string { return s.what }

// Observe says what is left to do.
func (s *restoreStep) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	if s.of.finished {
		return nil, nil
	}
	if s.done != nil {
		if done, err := s.done(ctx, h); err != nil || done {
			return nil, err
		}
	}
	return []phase.Change{{What: s.what, From: s.from, To: s.to, Destroys: s.destroys}}, nil
}

// Apply does it.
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

// Verify observes again.
func (s *restoreStep) Verify(ctx context.Context, h host.Host) error {
	if s.done == nil {
		return nil
	}
	return action.Verify(ctx, h, s)
}

// Undo does nothing: what a restore leaves is removed with the cluster.
func (*restoreStep) Undo(context.Context, host.Host) error { return nil }
