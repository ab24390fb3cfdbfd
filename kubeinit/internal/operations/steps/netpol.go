package steps

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/podnet"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/action"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
)

// NetworkPolicies are enforced by kube-network-policies of kubernetes-sigs, here called the engine. The engine evaluates
// the first packet of each connection after routing and before SNAT (hook postrouting, priority 95). All pod traffic
// passes that hook: br_netfilter sends the bridged packets between pods of one node there, and all other packets are
// routed. The engine therefore needs no pod network of its own.
const (
	engine    = "kube-network-policies"
	engineTag = "v1.1.1"
	// engineDigest is the image digest of that release, from kubernetes/k8s.io,
	// registry.k8s.io/images/k8s-staging-networking/images.yaml.
	engineDigest = "sha256:fa4a8a823da474dd6efa3bb80347b5ac58376370e1c179c5d3fa462e14b0e465"
)

// PolicyEngine is the name of the DaemonSet that enforces NetworkPolicies.
const PolicyEngine = engine

// engineImage returns the engine's image reference. The reference has the digest only for the original registry, because
// a copy made with pull, tag and push has the digest of a single platform.
func engineImage(c *inventory.Cluster) string {
	image := "registry.k8s.io/networking/" + engine
	if c.ImageRepository != "" {
		image = c.ImageRepository + "/" + engine
	}
	image += ":" + engineTag
	if c.Source != inventory.SourceBundle && c.ImageRepository == "" {
		image += "@" + engineDigest
	}
	return image
}

// preparePolicies adds the steps of phase.Prepare for a node of a cluster that enforces NetworkPolicies. A new node gets
// podnet.PolicyService before its first pod. A node that may have pods gets it only when the engine runs, which is so
// before a lent node learns of the enforcement.
func (b *Builder) preparePolicies(h *inventory.Host) {
	if b.in.Inventory.Cluster.NetworkPolicy && (b.in.NotJoined[h.Name] || b.in.Owner != nil) {
		b.ownedTable(phase.Prepare, h, podnet.PolicyService, podnet.PolicyFiles())
	}
}

// networkPolicy adds the steps that start or end the enforcement of NetworkPolicies. after is the ID of the step that they
// wait for.
//
// Enforcement starts with the engine, goes on with podnet.PolicyService, which cuts the pods off without the engine, and ends
// with the removal of the API's refusal. It is undone in the opposite order.
func (b *Builder) networkPolicy(after string) {
	c := &b.in.Inventory.Cluster
	first := b.controlPlanes()[0].Name
	add := func(name string, a phase.Action, needs ...string) {
		after = b.steps.Add(phase.Policy, first, name, a, append(needs, after)...)
	}
	noRefusal := &noObjects{b.api, refusalTitle, refusal, []string{"validatingadmissionpolicy", "validatingadmissionpolicybinding"}}
	if c.NetworkPolicy {
		add(engine, &engineDaemonSet{objects{api: b.api, name: "NetworkPolicy engine", text: engineObjects(engineImage(c))}})
		add(refusal, noRefusal, b.startPolicyServices(after)...)
		return
	}
	if c.CNI.Mode == inventory.CNIRoutes {
		add(refusal, &objects{api: b.api, name: refusalTitle, text: []byte(refusalObjects)})
	} else { // Enforcement is up to the other pod network.
		add(refusal, noRefusal)
	}
	stopped := b.stopPolicyServices(after)
	isSkipped := func(h *inventory.Host) bool { return b.in.Skipped[h.Name] }
	// This run cannot stop the service on a skipped or a lent node, whose pods would be cut off without the engine.
	if slices.ContainsFunc(b.in.Inventory.Nodes(), isSkipped) || len(b.in.Decisions.Lent) > 0 {
		return
	}
	kinds := []string{"daemonset", "serviceaccount", "clusterrolebinding", "clusterrole"}
	add(engine, &noObjects{b.api, "NetworkPolicy engine", engine, kinds}, stopped...)
	b.removePolicyRules(after)
}

// startPolicyServices adds the steps that start podnet.PolicyService on the nodes that have joined, and returns the IDs of
// the last steps. engineRuns is the ID of the engine's step.
func (b *Builder) startPolicyServices(engineRuns string) (started []string) {
	if b.in.Skipped[b.controlPlanes()[0].Name] { // This run does not install the engine.
		return nil
	}
	for _, h := range b.in.Inventory.Nodes() {
		if !b.in.NotJoined[h.Name] {
			started = append(started, b.ownedTable(phase.Policy, h, podnet.PolicyService, podnet.PolicyFiles(), engineRuns))
		}
	}
	return started
}

// stopPolicyServices adds the steps that stop podnet.PolicyService, and returns their IDs.
func (b *Builder) stopPolicyServices(after string) (stopped []string) {
	unit := action.Unit{Name: podnet.PolicyService, Enabled: action.No, Active: action.No}
	for _, h := range b.in.Inventory.Nodes() {
		if b.in.QueuesConnections[h.Name] {
			stopped = append(stopped, b.steps.Add(phase.Policy, h.Name, unitStep(unit.Name), unit, after))
		}
	}
	return stopped
}

// removePolicyRules adds the steps that clean the nodes once the engine is removed. An engine that has crashed leaves a table
// that drops packets. The unit file goes last, because it makes a later run repeat these steps.
func (b *Builder) removePolicyRules(engineRemoved string) {
	const table = "table inet " + engine
	noTable := action.Command{
		Name:   "no nftables " + table,
		Unless: []string{"sh", "-c", "! nft list " + table},
		Do:     [][]string{{"nft", "add " + table + "; delete " + table}},
	}
	for _, h := range b.in.Inventory.Nodes() {
		if !b.in.QueuesConnections[h.Name] {
			continue
		}
		last := b.steps.Add(phase.Policy, h.Name, "engine-table", noTable, engineRemoved)
		for _, f := range podnet.PolicyFiles() {
			last = b.steps.Add(phase.Policy, h.Name, path.Base(f.Path), action.Absent{Path: f.Path}, last)
		}
	}
}

// FindPolicyServices returns the connected nodes that have the unit file of podnet.PolicyService.
func FindPolicyServices(ctx context.Context, inv *inventory.Inventory, hosts map[string]host.Host) (map[string]bool, error) {
	found := map[string]bool{}
	for _, h := range inv.Nodes() {
		if hosts[h.Name] == nil {
			continue
		}
		_, err := hosts[h.Name].Stat(ctx, "/etc/systemd/system/"+podnet.PolicyService)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		found[h.Name] = err == nil
	}
	return found, nil
}

// The admission policy that refuses new NetworkPolicies. Existing ones can still be changed and deleted.
const (
	refusal        = "kubeinit-no-network-policies"
	refusalTitle   = "refusal of NetworkPolicies"
	refusalObjects = `apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: ` + refusal + `, labels: {` + managedBy + `: kubeinit}}
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [networking.k8s.io], apiVersions: ["*"], resources: [networkpolicies], operations: [CREATE]}
  validations:
    - expression: "false"
      reason: Forbidden
      message: "nothing enforces NetworkPolicies in this cluster; set networkPolicy: true in the inventory, and run kubeinit apply"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: ` + refusal + `, labels: {` + managedBy + `: kubeinit}}
spec: {policyName: ` + refusal + `, validationActions: [Deny]}
`
)

// engineObjects are the engine's ServiceAccount, RBAC rules and DaemonSet.
func engineObjects(image string) []byte {
	// named returns an object with the engine's name, kubeinit's label, and the further fields in more.
	named := func(kind, version string, more map[string]any) map[string]any {
		o := map[string]any{"apiVersion": version, "kind": kind, "metadata": map[string]any{"name": engine, "labels": map[string]any{managedBy: "kubeinit"}}}
		maps.Copy(o, more)
		return o
	}
	// inSystem puts an object into the namespace kube-system.
	inSystem := func(o map[string]any) map[string]any {
		o["metadata"].(map[string]any)["namespace"] = "kube-system"
		return o
	}
	labels := map[string]any{"k8s-app": engine}
	dir := func(name, path string) map[string]any {
		return map[string]any{"name": name, "hostPath": map[string]any{"path": path, "type": "DirectoryOrCreate"}}
	}
	list := []string{"list", "watch"}
	args := []string{
		"/bin/netpol", "--hostname-override=$(NODE)", "--v=0", "--metrics-bind-address=127.0.0.1:9080",
		fmt.Sprint("--nfqueue-id=", podnet.PolicyQueue), "--fail-open=false",
	}
	return kube.JSON(map[string]any{"apiVersion": "v1", "kind": "List", "items": []any{
		named("ClusterRole", "rbac.authorization.k8s.io/v1", map[string]any{"rules": []any{
			map[string]any{"apiGroups": []string{""}, "resources": []string{"pods", "namespaces"}, "verbs": list},
			map[string]any{"apiGroups": []string{"networking.k8s.io"}, "resources": []string{"networkpolicies"}, "verbs": list},
		}}),
		named("ClusterRoleBinding", "rbac.authorization.k8s.io/v1", map[string]any{
			"roleRef":  map[string]any{"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": engine},
			"subjects": []any{map[string]any{"kind": "ServiceAccount", "name": engine, "namespace": "kube-system"}},
		}),
		inSystem(named("ServiceAccount", "v1", nil)),
		inSystem(named("DaemonSet", "apps/v1", map[string]any{"spec": map[string]any{
			"selector": map[string]any{"matchLabels": labels},
			"template": map[string]any{"metadata": map[string]any{"labels": labels}, "spec": map[string]any{
				"hostNetwork": true, "priorityClassName": "system-node-critical", "serviceAccountName": engine,
				"tolerations": []any{map[string]any{"operator": "Exists"}},
				"containers": []any{map[string]any{
					"name": engine, "image": image, "imagePullPolicy": "IfNotPresent",
					"args":            args,
					"env":             []any{map[string]any{"name": "NODE", "valueFrom": map[string]any{"fieldRef": map[string]any{"fieldPath": "spec.nodeName"}}}},
					"resources":       map[string]any{"requests": map[string]any{"cpu": "100m", "memory": "50Mi"}},
					"securityContext": map[string]any{"privileged": true},
					"volumeMounts": []any{
						map[string]any{"name": "nri", "mountPath": "/var/run/nri"},
						map[string]any{"name": "netns", "mountPath": "/var/run/netns", "mountPropagation": "HostToContainer"},
					},
				}},
				"volumes": []any{dir("nri", "/var/run/nri"), dir("netns", "/var/run/netns")},
			}},
		}})),
	}})
}

// managedBy labels the objects that kubeinit may remove.
const managedBy = "app.kubernetes.io/managed-by"

// engineDaemonSet applies the engine's objects and waits for its pods.
type engineDaemonSet struct{ objects }

// Verify waits until the engine runs on every node.
func (d *engineDaemonSet) Verify(ctx context.Context, h host.Host) error {
	if err := d.objects.Verify(ctx, h); err != nil {
		return err
	}
	if err := d.api.WaitRollout(ctx, engine); err != nil {
		return cli.Hint(fmt.Errorf("NetworkPolicies are not enforced on every node yet: %w", err), "kubectl -n kube-system describe pods -l k8s-app="+engine)
	}
	return nil
}

// noObjects removes objects that kubeinit installed.
type noObjects struct {
	api         *kube.Client
	title, name string   // name is that of all the objects
	kinds       []string // the first kind shows whether the objects are installed
}

// String is the title of the step.
func (n *noObjects) String() string { return "no " + n.title }

// Observe reports a change if the first object exists and has kubeinit's label.
func (n *noObjects) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	out, err := n.api.Kubectl(ctx, "-n", "kube-system", "get", n.kinds[0],
		"-l", managedBy+"=kubeinit", "--field-selector", "metadata.name="+n.name, "-o", "name")
	notInstalled := err == nil && strings.TrimSpace(out) == ""
	if notInstalled || errors.Is(err, kube.ErrNoCluster) {
		return nil, nil
	}
	return []phase.Change{{What: n.title, From: "installed", To: "removed"}}, err
}

// Apply deletes the objects.
func (n *noObjects) Apply(ctx context.Context, _ host.Host, _ func(string)) error {
	if err := requireJournal(ctx); err != nil {
		return err
	}
	for _, kind := range n.kinds {
		if _, err := n.api.Kubectl(ctx, "-n", "kube-system", "delete", kind, n.name, "--ignore-not-found"); err != nil {
			return err
		}
	}
	return nil
}

// Verify observes again.
func (n *noObjects) Verify(ctx context.Context, h host.Host) error { return action.Verify(ctx, h, n) }

// Undo does nothing: the change is removed with the cluster.
func (*noObjects) Undo(context.Context, host.Host) error { return nil }
