package steps

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/backup"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/ownership"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/journal"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// initialise adds the step that runs kubeadm init on the first control plane, and returns the credentials for the joins.
func (b *Builder) initialise() *credentials {
	first := b.controlPlanes()[0]
	c := &credentials{api: b.api, cluster: b.cluster, node: b.node(first), random: b.in.Random}
	m := b.member(first, c)
	m.first = true
	m.backup = b.backup
	b.addKubeadm(phase.Init, m, hostStepsOf(phase.Decide, first.Name))
	return c
}

// join adds the other control planes one at a time, and the workers in parallel with them.
//
// Workers wait for the second control plane. While that control plane joins, etcd has two members, of which one does not
// respond yet. Writes fail during that time, and the more kubelets try to join, the longer each kubelet waits.
func (b *Builder) join(c *credentials) {
	planes := b.controlPlanes()
	initialised := b.joined(planes[0])
	// A joining node gets its kubelet's configuration from this ConfigMap. kubeletOptions updates the nodes that have joined.
	kubelets := &configMap{api: b.api, name: "kubelet-config", key: "kubelet", amend: b.cluster.AmendKubelet}
	configured := b.steps.Add(phase.Init, planes[0].Name, "kubelet-config", kubelets, initialised)
	previous := b.steps.Add(phase.Init, planes[0].Name, "kubeadm-config", b.KubeadmConfig(), configured)
	for _, h := range planes[1:] {
		previous = b.addKubeadm(phase.JoinCP, b.member(h, c), hostStepsOf(phase.Decide, h.Name), previous)
		b.steps.Last().Retry = planeRetries
	}
	workersMayJoin := configured
	if len(planes) > 1 {
		workersMayJoin = b.joined(planes[1])
	}
	for _, h := range b.in.Inventory.Nodes() {
		if !h.Is(inventory.ControlPlane) {
			b.addKubeadm(phase.Join, b.member(h, c), workersMayJoin)
		}
	}
}

// member returns the action that runs kubeadm join on a host.
func (b *Builder) member(h *inventory.Host, c *credentials) *member {
	return &member{api: b.api, credentials: c, cluster: b.in.Inventory.Cluster.Name, node: b.node(h)}
}

// addKubeadm adds the step that runs kubeadm on a prepared host, and returns the ID of the step.
func (b *Builder) addKubeadm(p phase.Name, m *member, needs ...string) string {
	id := b.steps.Add(p, m.node.Name, "kubeadm", m, append(hostPrepared(m.node.Name), needs...)...)
	b.steps.Last().UndoOnFailure = true // If kubeadm fails, the step is rolled back.
	b.steps.Last().Stays = true         // If a later step fails, the node stays in the cluster.
	return id
}

// planeRetries is how often a control plane retries its join. kubeadm gives up if etcd, just
// after a member was added, once fails to list its members within two seconds (listMembers in
// Kubernetes 1.34).
const planeRetries = 2

// joined returns the ID of the step that makes a host a node, with kubeadm init or kubeadm join.
func (b *Builder) joined(h *inventory.Host) string {
	p := phase.Join
	switch {
	case h.Name == b.controlPlanes()[0].Name:
		p = phase.Init
	case h.Is(inventory.ControlPlane):
		p = phase.JoinCP
	}
	return fmt.Sprintf("%s/%s/kubeadm", p, h.Name)
}

// member is the action that makes one host a member of the cluster, with kubeadm init or kubeadm join. The first control
// plane runs init, unless a cluster already exists, as when that host was lost and has come back. All other hosts join.
//
// kubeadm cannot resume its own work. Observe and Apply therefore begin with inspect, which finds out how far an earlier
// run has come. That progress decides what Apply does:
//
//	empty         run kubeadm
//	installing    follow the kubeadm that is still running
//	interrupted   run kubeadm reset, and then run kubeadm again
//	joined        only repair the journal's owner and the Node's registration
//
// reset.go has the rollback.
type member struct {
	api         *kube.Client
	credentials *credentials // nil if the action is only undone
	cluster     string       // the name of the cluster
	node        kubeadm.Node
	first       bool           // the host is the first control plane
	backup      *backup.Backup // what init restores; nil for a new cluster
	failed      bool           // kubeadm failed in this run
}

// String names the command.
func (m *member) String() string {
	if m.first {
		return "kubeadm init"
	}
	return "kubeadm join"
}

// verb returns the command that kubeadm is to run: "init" or "join".
func (m *member) verb(ctx context.Context) (string, error) {
	if !m.first {
		return "join", nil
	}
	if exists, err := m.api.InitialisedElsewhere(ctx, m.node.Name); err != nil || exists {
		return "join", err
	}
	return "init", nil
}

// unitOf returns the name of the transient systemd unit in which kubeadm runs. If kubeinit is killed, its next run finds
// kubeadm by this name.
func unitOf(verb string) string { return "kubeadm-" + verb }

// progress is how far the installation of a host has come.
type progress int

const (
	empty       progress = iota // the host has no files of a cluster, except for an unused CA
	installing                  // kubeadm is still running
	interrupted                 // the journal says that kubeadm was interrupted, and the API agrees
	joined                      // kubeadm has finished
)

// inspect decides from the host's journal and files how far the host has come. It fails if the Kubernetes files on the host
// do not belong to this cluster.
//
// The API is asked only whether an interrupted kubeadm finished after all. A missing object alone proves nothing, because
// an administrator may have deleted the object.
func (m *member) inspect(ctx context.Context, h host.Host) (progress, ownership.State, error) {
	running, err := kube.KubeadmActive(ctx, h) // This comes first, because the files change while kubeadm runs.
	if err != nil {
		return empty, ownership.State{}, err
	}
	s, err := ownership.Read(ctx, h)
	if err != nil {
		return empty, s, err
	}
	// s.Interrupted names the step that began kubeadm and never ended, if any. s.Files are the key files of a cluster, such
	// as the CA and kubelet.conf, that exist on the host.
	switch c := s.Conflict(m.cluster); {
	case c != nil:
		return empty, s, c.Err()
	case running:
		return installing, s, nil
	case s.Interrupted == "" && len(s.Files) == 0:
		return empty, s, nil
	case s.Interrupted == "":
		return joined, s, nil
	case !s.Has(ownership.KubeletConf):
		// kubeadm was interrupted early. The host counts as empty if a reset would delete nothing that matters.
		files, err := m.resetLosses(ctx, h, s)
		files = slices.Compact(slices.Sorted(slices.Values(append(files, s.Files...))))
		hasOnlyUnusedCA := m.first && slices.Equal(files, unusedCA)
		if err == nil && (len(files) == 0 || hasOnlyUnusedCA) {
			return empty, s, nil
		}
		return interrupted, s, err
	}
	// The step was interrupted after kubeadm had written kubelet.conf, so kubeadm may have finished on its own.
	finished, err := m.finished(ctx)
	if finished {
		return joined, s, nil
	}
	_, kubectlFailed := errors.AsType[*host.ExitError](err)
	noAPI := kubectlFailed || errors.Is(err, kube.ErrNoCluster)
	if m.first && noAPI {
		err = nil // kubeadm init was interrupted before the API server ran.
	}
	return interrupted, s, err
}

// unusedCA is what init creates before it starts kubeadm. kubeadm uses a CA that exists (kubeadm 1.34, phases/init/certs.go).
var unusedCA = []string{ownership.CAFile, kube.Dir + "/pki/ca.key"}

// Observe returns what keeps the host from being a node of this cluster.
func (m *member) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	p, s, err := m.inspect(ctx, h)
	if err != nil {
		return nil, err
	}
	what := "control plane"
	if !m.node.ControlPlane {
		what = "worker"
	}
	install := phase.Change{What: "node " + m.node.Name, To: what + " at " + m.node.Address.String()}
	switch p {
	case empty, installing:
		return []phase.Change{install}, nil
	case interrupted:
		reset := phase.Change{What: "kubeadm reset, because " + s.Interrupted + " was interrupted", Destroys: m.resetDestroys()}
		files, err := m.resetLosses(ctx, h, s)
		if len(files) > 0 { // an administrator may have added files since the interruption
			reset.Destroys += "; " + listByDirectory(files)
		}
		return []phase.Change{reset, install}, err
	case joined: // The code below looks for what a joined host may need repaired.
	}
	if s.Interrupted != "" {
		// The step was interrupted, but kubeadm has finished. Without changes, the executor ends the open transaction. A repair
		// must not continue that transaction: if the repair failed, its rollback would reset the host.
		return nil, nil
	}
	var changes []phase.Change
	// The journal's owner is the cluster that the host belongs to. An older release has not recorded the owner's CA.
	if s.Owner.CA == "" && len(s.CAs) > 0 {
		changes = append(changes, phase.Change{What: "owner in the journal", To: "cluster " + m.cluster + ", CA " + s.CAs[0]})
	}
	registered, err := m.checkJoined(ctx, s)
	if err == nil && !registered {
		changes = append(changes, phase.Change{What: "Node " + m.node.Name, To: "registered again, by a restart of the kubelet"})
	}
	return changes, err
}

// UndoDestroys says what the rollback deletes.
func (m *member) UndoDestroys() string {
	return m.resetDestroys() + "; files that were added or changed since the first installation in /var/lib/kubelet and /etc/kubernetes/{manifests,pki,*.conf}"
}

// resetDestroys says what kubeadm reset deletes of the node itself.
func (m *member) resetDestroys() string {
	const node = "the node's pods, their emptyDir volumes and its certificates"
	if m.node.ControlPlane {
		return "this host's etcd data (all API objects, if no other control plane has them), its copy of the CA keys, " + node
	}
	return node
}

// checkJoined reports whether a host that has joined still has its Node object. It fails if the host differs from the
// inventory in a way that apply does not repair.
func (m *member) checkJoined(ctx context.Context, s ownership.State) (bool, error) {
	name := m.node.Name
	rejoin := fmt.Sprintf("kubeinit reset -f FILE %s, then apply", name)
	if !s.Has(ownership.KubeletConf) {
		return false, cli.Hint(fmt.Errorf("%s has joined the cluster, but %s is missing", name, ownership.KubeletConf),
			"restore the file; or, unless this is the only control plane: "+rejoin)
	}
	if m.node.ControlPlane && !s.Has(kube.AdminConf) && !s.Has(ownership.EtcdMember) {
		return false, cli.Hint(fmt.Errorf("%s joined as a worker, but the inventory makes it a control plane", name), rejoin)
	}
	address, _, err := m.readNode(ctx)
	switch {
	case errors.Is(err, kube.ErrNoCluster) && m.node.ControlPlane:
		return false, cli.Hint(fmt.Errorf("%s is a control plane, but %s is missing", name, kube.AdminConf),
			fmt.Sprintf("on %s: kubeadm init phase kubeconfig admin --kubernetes-version $(kubeadm version -o short) --control-plane-endpoint %s",
				name, m.credentials.cluster.Endpoint))
	case errors.Is(err, kube.ErrNoCluster):
		return false, cli.Hint(fmt.Errorf("%s belongs to a cluster, but no control plane of the inventory does", name),
			"if the control planes are lost: kubeinit restore -f FILE --from BACKUP; to give that cluster up: kubeinit reset -f FILE "+name)
	case err != nil:
		return false, err
	case address != "" && address != m.node.Addresses():
		return false, cli.Hint(fmt.Errorf("node %s has InternalIP %s, want %s", name, address, m.node.Addresses()),
			"correct nodeIP in the inventory; or, unless this is the only control plane: "+rejoin)
	case m.node.ControlPlane && len(m.api.Hosts()) > 1:
		// Unlike a deleted Node, a removed etcd member cannot come back with its data.
		if isMember, err := etcd.IsMember(ctx, m.api, name); err == nil && !isMember {
			return false, cli.Hint(fmt.Errorf("%s was removed from etcd, and still has its old data", name), rejoin)
		}
	}
	return address != "", nil
}

// readNode returns the InternalIP and the labels, as JSON, of the host's Node object. With dual-stack, address has two
// addresses, separated by a space. address is "" if there is no Node.
func (m *member) readNode(ctx context.Context) (address, labels string, err error) {
	const form = `{.status.addresses[?(@.type=="InternalIP")].address}{" "}{.metadata.labels}`
	out, err := m.api.Kubectl(ctx, "get", "node", m.node.Name, "--ignore-not-found", "-o", "jsonpath="+form)
	// The output is the addresses, followed by the labels as a JSON object.
	address, _, _ = strings.Cut(out, "{")
	return strings.TrimSpace(address), out[len(address):], err
}

// finished reports whether an interrupted kubeadm reached its last phase. The evidence is the Node object for a worker,
// the role label for a control plane that joins, and the add-ons for kubeadm init.
func (m *member) finished(ctx context.Context) (bool, error) {
	address, text, err := m.readNode(ctx)
	if err != nil || address == "" {
		return false, err
	}
	if !m.node.ControlPlane {
		return true, nil
	}
	var labels map[string]string
	if err := json.Unmarshal([]byte(text), &labels); err != nil {
		return false, fmt.Errorf("labels of node %s: %w", m.node.Name, err)
	}
	// The role label of a control plane has the same key as its taint.
	if _, marked := labels[kubeadm.ControlPlaneTaint]; !marked {
		return false, nil
	}
	verb, err := m.verb(ctx)
	if err != nil {
		return false, err
	}
	if verb == "join" {
		return true, nil
	}
	out, err := m.api.Kubectl(ctx, "-n", "kube-system", "get", "daemonset/kube-proxy", "deployment/coredns", "--ignore-not-found", "-o", "name")
	return err == nil && len(strings.Fields(out)) == 2, err
}

// Apply runs kubeadm in a systemd unit that outlives the connection, after resetting an earlier attempt that did not
// finish. If the host has already joined, Apply only repairs it.
func (m *member) Apply(ctx context.Context, h host.Host, log func(string)) error {
	intent, err := journal.From(ctx)
	if err != nil {
		return err
	}
	p, s, err := m.inspect(ctx, h)
	if err != nil {
		return err
	}
	if err := removeResetNetwork(ctx, h); err != nil { // A rollback that was killed leaves its CNI configuration behind.
		return err
	}
	// A retry does not trust a kubeadm that has just failed, however far it came.
	if p == joined && !m.failed {
		return m.repair(ctx, h, intent, s)
	}
	if p == empty {
		if err := intent.RestoreDeleted(ctx, log); err != nil { // an earlier run may have been killed after kubeadm reset
			return err
		}
		if err := m.waitNameFree(ctx, log); err != nil {
			return err
		}
	}
	if err := m.recordCleanup(ctx, h, intent, s); err != nil {
		return err
	}
	if p == interrupted || p == joined { // Here, joined means that kubeadm has failed in this run.
		log("running kubeadm reset to remove an earlier attempt")
		if err := m.reset(ctx, h, intent, log); err != nil {
			return err
		}
	}
	verb, err := m.verb(ctx)
	if err != nil {
		return err
	}
	if verb == "init" {
		err = m.init(ctx, h, intent, p == installing, log)
	} else {
		err = m.join(ctx, h, intent, log)
	}
	// An ExitError means that a command has run and failed, as opposed to a lost connection.
	_, m.failed = errors.AsType[*host.ExitError](err)
	return err
}

// waitNameFree waits until no Ready Node has the name of this host, because kubeadm join would refuse that name.
// The Node of a host that was just reset or reinstalled stays Ready for 50 s (kube-controller-manager's
// --node-monitor-grace-period). A Node that stays Ready longer belongs to another machine, and a rollback must not delete it.
func (m *member) waitNameFree(ctx context.Context, log func(string)) error {
	began := time.Now()
	for try := range kube.Attempts(ctx, 3*memberPause) {
		ready, err := nodeReady(ctx, m.api, m.node.Name)
		switch {
		case errors.Is(err, kube.ErrNoCluster):
			return nil
		case err != nil || !ready:
			return err
		case time.Since(began) > memberWait:
			return cli.Hint(fmt.Errorf("another machine is a Ready node named %s", m.node.Name), "give this host another name in the inventory, or switch that machine off")
		case try == 1:
			log("waiting until the old Node " + m.node.Name + " is no longer Ready")
		}
	}
	return context.Cause(ctx)
}

// nodeReady reports whether a Node exists and is Ready.
func nodeReady(ctx context.Context, api *kube.Client, name string) (bool, error) {
	status, err := api.Kubectl(ctx, "get", "node", name, "--ignore-not-found", "-o", `jsonpath={.status.conditions[?(@.type=="Ready")].status}`)
	return status == "True", err
}

// repair corrects two things on a host that has joined. If an older release has installed the host, repair records in the
// journal which cluster and CA own the host. If the Node object was deleted, repair restarts the kubelet, because a kubelet
// registers only when it starts. Pods keep running.
func (m *member) repair(ctx context.Context, h host.Host, intent *journal.Intent, s ownership.State) error {
	if s.Owner.CA == "" && len(s.CAs) > 0 {
		if err := intent.Claim(ctx, journal.Owner{Cluster: m.cluster, CA: s.CAs[0]}); err != nil {
			return err
		}
	}
	registered, err := m.checkJoined(ctx, s)
	if err == nil && !registered {
		_, err = h.Run(ctx, host.Command{Args: []string{"systemctl", "restart", "kubelet.service"}})
	}
	return err
}

// claim records the cluster's name and CA in the host's journal. Later runs thus know that the host's Kubernetes files
// belong to this cluster.
func (m *member) claim(ctx context.Context, intent *journal.Intent, ca []byte) error {
	hashes := ownership.Hashes(ca)
	if len(hashes) == 0 {
		return fmt.Errorf("%s holds no certificate", ownership.CAFile)
	}
	return intent.Claim(ctx, journal.Owner{Cluster: m.cluster, CA: hashes[0]})
}

// init creates the cluster. It creates the CA first, so that the journal names the CA before there is any data.
// running says that the kubeadm unit of an earlier run is still active.
func (m *member) init(ctx context.Context, h host.Host, intent *journal.Intent, running bool, log func(string)) error {
	text, err := m.credentials.config(m.node)
	if err != nil {
		return err
	}
	options := initOptions
	if m.backup != nil {
		options = restoreOptions
	}
	if running { // That unit has the secrets of the earlier run, so the credentials of this run do not count as published.
		return m.run(ctx, h, "init", text, log, options...)
	}
	// A restore takes the CA from the backup, together with etcd's data. Otherwise kubeadm generates the CA.
	if err := kube.WithConfig(ctx, h, "ca", text, func(file string) error {
		if m.backup != nil {
			return m.seed(ctx, h, file, log)
		}
		_, err := h.Run(ctx, host.Command{Args: []string{"kubeadm", "init", "phase", "certs", "ca", "--config", file}})
		return err
	}); err != nil {
		return err
	}
	ca, err := h.ReadFile(ctx, ownership.CAFile)
	if err != nil {
		return err
	}
	if err := m.claim(ctx, intent, ca); err != nil {
		return err
	}
	if err := m.run(ctx, h, "init", text, log, options...); err != nil {
		return err
	}
	m.credentials.markInitialised()
	return nil
}

// initOptions make kubeadm init upload the certificates for the other control planes, and keep its secrets out of the log.
var initOptions = []string{"--upload-certs", "--skip-token-print", "--skip-certificate-key-print"}

// join adds the host to the cluster.
func (m *member) join(ctx context.Context, h host.Host, intent *journal.Intent, log func(string)) error {
	d, err := m.credentials.discovery(ctx)
	if err != nil {
		return err
	}
	if err := m.claim(ctx, intent, d.CA); err != nil {
		return err
	}
	text, err := kubeadm.Join(m.credentials.cluster, m.node, d)
	if err != nil {
		return err
	}
	config, err := d.Kubeconfig(m.credentials.cluster)
	if err != nil {
		return err
	}
	return kube.WithConfig(ctx, h, "discovery", config, func(string) error { return m.run(ctx, h, "join", text, log) })
}

// run runs "kubeadm VERB" in its systemd unit, with text as the configuration file.
func (m *member) run(ctx context.Context, h host.Host, verb string, text []byte, log func(string), options ...string) error {
	// The file name is part of the command, so that a running unit is recognised and followed.
	return kube.WithConfig(ctx, h, verb, text, func(file string) error {
		args := append([]string{"kubeadm", verb, "--config", file}, options...)
		if skip := kubeadm.IgnoredPreflightErrors(m.credentials.cluster.Version, m.credentials.cluster.AllowCgroupV1); len(skip) > 0 {
			args = append(args, "--ignore-preflight-errors="+strings.Join(skip, ","))
		}
		_, err := host.RunUnit(ctx, h, unitOf(verb), host.Command{Args: args, Output: log})
		return err
	})
}

// Poll interval and timeout for the node's registration.
const (
	memberPause = time.Second
	memberWait  = 2 * time.Minute
)

// Verify waits until the API has a Node with the host's name and addresses.
func (m *member) Verify(ctx context.Context, h host.Host) error {
	ctx, cancel := context.WithTimeout(ctx, memberWait)
	defer cancel()
	var lastErr error
	for range kube.Attempts(ctx, memberPause) {
		address, _, err := m.readNode(ctx)
		switch {
		case err == nil && address == m.node.Addresses():
			return nil
		case err == nil && address != "" && m.backup == nil: // a restored Node has its old address at first
			return fmt.Errorf("node %s has InternalIP %s, want %s", m.node.Name, address, m.node.Addresses())
		}
		lastErr = err
	}
	return errors.Join(fmt.Errorf("node %s did not register in %v", m.node.Name, memberWait), lastErr)
}
