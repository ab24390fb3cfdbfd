package status

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/internal/cli"
	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/certs"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/etcd"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/mesh"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/check"
	"github.com/planetmesh/planetmesh/kubeinit/internal/model/inventory"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/preflight"
	"github.com/planetmesh/planetmesh/kubeinit/internal/operations/steps"
)

const (
	fault   = preflight.SeverityError
	warning = preflight.SeverityWarning

	// expiryNotice is the remaining lifetime below which a certificate gets a finding. A certificate is due for renewal when
	// twice that time remains, so a finding means that the renewal has not happened.
	expiryNotice = 30 * 24 * time.Hour
	// quotaNotice is the part of etcd's quota, in percent, above which a member gets a warning.
	quotaNotice = 80
)

// checker turns the state of a cluster into findings.
type checker struct {
	Config
	api   *kube.Client
	state *Cluster

	mu       sync.Mutex // guards findings
	findings []preflight.Finding
}

// findings judges a cluster whose state Read has collected in s. The checks that need only the hosts come first, so that
// they can explain an API that is down. The checks of etcd, the add-ons and the network run only if the API answers.
func findings(ctx context.Context, c Config, api *kube.Client, s *Cluster) []preflight.Finding {
	k := &checker{Config: c, api: api, state: s, findings: []preflight.Finding{}}
	if moved, ok := errors.AsType[*cli.Error](kube.CheckAddresses(ctx, c.Inventory, c.Hosts, c.File)); ok {
		k.add(check.AddressChanged, fault, "", moved.Error(), moved.Hint)
	}
	k.checkHosts(ctx)
	k.checkPreflight(ctx)
	k.checkMesh(ctx)
	for _, n := range s.Nodes {
		k.checkCertificates(n)
		k.checkNode(n)
	}
	// kubeinit cannot log in to the OpenVPN router of a site, so the operator must route the pods there by hand.
	for _, m := range s.Manual {
		if len(m.Missing) > 0 {
			k.add(check.PodsByHand, fault, "", m.Finding(), "type the manual steps that kubeinit status prints")
		}
	}
	if s.Problem != "" {
		k.add(check.APIDown, fault, "", s.Problem, "fix the other findings first; without a cluster: "+k.kubeinit("apply")+
			"; after a loss of etcd's quorum: kubeinit backup, then restore --dead")
		return k.findings
	}
	k.checkEtcd()
	k.checkAddons(ctx)
	k.checkNetwork(ctx)
	return k.findings
}

// add records a finding. hosts has the names of the affected hosts, separated by spaces, and may be empty.
func (k *checker) add(id check.Check, severity preflight.Severity, hosts, text, fix string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.findings = append(k.findings, preflight.Finding{ID: id, Severity: severity, Hosts: strings.Fields(hosts), Text: text, Fix: fix})
}

// kubeinit returns a command line for this cluster.
func (k *checker) kubeinit(command string) string {
	return "kubeinit " + command + " -f " + host.Quote(k.File)
}

// shellComment precedes advice at the end of a fix, so that a shell can run the whole line.
const shellComment = "   # "

// checkMesh checks the hosts that are members of the mesh themselves. It also sets the mesh fields of the cluster's state.
func (k *checker) checkMesh(ctx context.Context) {
	state := mesh.Inspect(ctx, k.Inventory, k.Hosts)
	k.state.MeshIssuers = state.Issuers()
	k.state.MeshCertificate = state.Expiry()
	for _, p := range slices.Concat(state.Problems(time.Now()), state.AddressProblems(ctx, k.kubeinit("apply")), k.unlistedMembers(ctx)) {
		severity := warning
		if p.Error {
			severity = fault
		}
		k.add(p.ID, severity, p.Host, p.Text, p.Fix)
	}
}

// unlistedMembers returns a problem for each former host that is still in the mesh. It skips a host that is still a node,
// because checkNode reports that host.
func (k *checker) unlistedMembers(ctx context.Context) (problems []mesh.Problem) {
	unlisted, err := mesh.FindUnlisted(ctx, k.Inventory, k.Hosts, k.Decisions)
	if err != nil {
		return []mesh.Problem{{ID: check.NotChecked, Text: fmt.Sprintf("the members of the mesh are unknown: %v", err),
			Fix: k.kubeinit("status")}}
	}
	for _, u := range unlisted {
		if !slices.ContainsFunc(k.state.Nodes, func(n Node) bool { return n.Name == u.Name }) {
			problems = append(problems, u.Problem(k.kubeinit("apply")))
		}
	}
	return problems
}

// checkCertificates adds the findings for a node's certificates that are damaged or expire soon.
func (k *checker) checkCertificates(n Node) {
	if n.expiriesErr != nil {
		if errors.Is(n.expiriesErr, certs.ErrDamaged) {
			k.add(check.CertificateDamaged, fault, n.Name, n.expiriesErr.Error(),
				"restore the file; or, unless this is the only control plane: "+k.kubeinit("reset")+" "+n.Name+", then apply")
		} else {
			k.add(check.NotChecked, warning, n.Name, fmt.Sprintf("the expiry of the certificates is unknown: %v", n.expiriesErr),
				k.kubeinit("status"))
		}
	}
	if n.expiries.Interrupted {
		k.add(check.CertificateExpires, warning, n.Name, n.Name+": a renewal of certificates is unfinished", k.kubeinit("apply"))
	}
	for _, kind := range []certs.Kind{certs.CA, certs.ControlPlane, certs.KubeletClient, certs.KubeletServing} {
		if !n.expiries.EndsWithin(kind, expiryNotice) {
			continue
		}
		severity, fix := fault, k.kubeinit("apply")
		switch kind {
		case certs.CA:
			fix = "follow Kubernetes' guide Manual Rotation of CA Certificates"
		case certs.KubeletServing: // The kubelet may be configured to use another file.
			severity = warning
		}
		k.add(check.CertificateExpires, severity, n.Name, fmt.Sprintf("%s: the %s certificate %s", n.Name, kind, n.expiries.First[kind]), fix)
	}
}

// checkNode adds the findings for one node: its membership, its readiness, and its control-plane components. If the host
// is unreachable or was reinstalled, checkNode reports only that cause.
func (k *checker) checkNode(n Node) {
	switch {
	case n.Lent: // The owner of a lent node may switch it off at any time.
		return
	case !n.Listed:
		k.add(check.NodeUnlisted, fault, n.Name, fmt.Sprintf("node %s is not in the inventory", n.Name),
			"add it to "+k.File+"; to remove it then: "+k.kubeinit("reset")+" "+n.Name)
	case k.state.Problem == "" && !n.Joined: // Joined is known only if the API has answered.
		k.add(check.NodeMissing, fault, n.Name, n.Name+" is not a node", k.kubeinit("apply"))
	case n.Joined && !n.Ready && k.Hosts[n.Name] == nil:
		k.add(check.NodeNotReady, fault, n.Name, fmt.Sprintf("node %s is not ready, and unreachable over SSH", n.Name), k.kubeinit("check"))
		return
	case n.Joined && !n.Ready && n.noKubeconfig:
		k.add(check.NodeNotReady, fault, n.Name,
			fmt.Sprintf("node %s is not ready, and its host has no kubelet.conf, as after a reinstallation", n.Name), k.kubeinit("apply"))
		return
	case n.Joined && !n.Ready:
		k.add(check.NodeNotReady, fault, n.Name, fmt.Sprintf("node %s is not ready", n.Name),
			"on "+n.Name+": systemctl restart containerd kubelet"+shellComment+"if that fails: journalctl -u kubelet -n 20")
	}
	if n.EndpointError != "" && n.Joined {
		k.add(check.APIUnreachable, fault, n.Name, fmt.Sprintf("the API does not answer on %s: %.300s", n.Name, n.EndpointError),
			k.kubeinit("check"))
	}
	for _, p := range n.pressures {
		k.add(check.NodePressure, fault, n.Name, fmt.Sprintf("node %s has the condition %s, and evicts pods", n.Name, p),
			"free that resource on "+n.Name+": kubectl describe node "+n.Name)
	}
	if n.etcdDown && k.state.Problem != "" { // While the API answers, checkEtcd reports the member.
		k.add(check.EtcdMember, fault, n.Name, "etcd does not run on "+n.Name+", so its API server cannot start",
			k.repairPod(n.Name, "etcd")+"; if that log shows a damaged database: "+k.kubeinit("restore")+" --from BACKUP, with --no-backup if no database can be saved")
	}
	for _, name := range n.down {
		k.add(check.ComponentDown, fault, n.Name, fmt.Sprintf("%s on %s is not healthy", name, n.Name), k.repairPod(n.Name, name))
	}
}

// repairPod is the fix for a static pod that does not run.
func (k *checker) repairPod(name, pod string) string {
	return k.kubeinit("apply") + shellComment + fmt.Sprintf(
		"restores a missing manifest and the inventory's flags; other causes are in /var/log/pods/kube-system_%s-* on %s", pod, name)
}

// checkEtcd checks the health, the database size and the alarms of each etcd member, and that each control plane is a member.
func (k *checker) checkEtcd() {
	var alarms []string
	for _, m := range k.state.Members {
		alarms = append(alarms, m.Alarms...)
		switch {
		case m.Name == "" || m.Learner:
			k.add(check.EtcdMember, fault, m.Name, fmt.Sprintf("the etcd member %s has not finished joining", strings.TrimSpace(m.Name+" "+m.ID)),
				k.kubeinit("apply"))
		case !m.Answers:
			k.add(check.EtcdMember, fault, m.Name, fmt.Sprintf("the etcd member %s does not answer", m.Name),
				k.repairPod(m.Name, "etcd")+"; if the host is lost: "+k.kubeinit("reset")+" --dead "+m.Name)
		case m.Size > m.Quota/100*quotaNotice:
			k.add(check.EtcdSize, warning, m.Name,
				fmt.Sprintf("the etcd database of %s has %d bytes, of which %d are in use, and a quota of %d", m.Name, m.Size, m.InUse, m.Quota),
				k.kubeinit("etcd defrag")+shellComment+"if most of the database is in use, raise etcd.quota in the inventory")
		}
	}
	slices.Sort(alarms)
	for _, alarm := range slices.Compact(alarms) {
		fix := "reset the control plane of that member, then " + k.kubeinit("apply") + "; or kubeinit restore"
		if strings.Contains(alarm, etcd.NoSpace) {
			fix = k.kubeinit("etcd defrag")
		}
		// The alarm names the member by its ID in decimal, and the finding shows the member's name instead.
		for _, m := range k.state.Members {
			id, _ := strconv.ParseUint(m.ID, 16, 64) // A malformed ID only leaves the number in the text.
			alarm = strings.Replace(alarm, fmt.Sprint("memberID:", id, " "), m.Name+" has ", 1)
		}
		k.add(check.EtcdAlarm, fault, "", "etcd refuses writes: "+strings.Join(strings.Fields(alarm), " "), fix)
	}
	for _, h := range k.Inventory.With(inventory.ControlPlane) {
		joined := slices.ContainsFunc(k.state.Nodes, func(n Node) bool { return n.Name == h.Name && n.Joined })
		isMember := slices.ContainsFunc(k.state.Members, func(m etcd.Member) bool { return m.Name == h.Name })
		if joined && !isMember {
			k.add(check.EtcdMember, fault, h.Name, "the control plane "+h.Name+" is not an etcd member",
				k.kubeinit("reset")+" "+h.Name+" && "+k.kubeinit("apply"))
		}
	}
}

// checkAddons checks the DaemonSets of kube-proxy and of the engine that enforces NetworkPolicies. kubeinit's own pod
// network (inventory.CNIRoutes) enforces no policy without that engine. If the engine is absent there, checkAddons also
// reports an inventory that asks for the engine, and NetworkPolicies that exist in the cluster.
func (k *checker) checkAddons(ctx context.Context) {
	for _, name := range []string{"kube-proxy", steps.PolicyEngine} {
		if r, err := k.api.Rollout(ctx, name); err != nil {
			k.add(check.NotChecked, warning, "", fmt.Sprintf("the state of %s is unknown: %v", name, err), k.kubeinit("status"))
		} else if r.Starting > 0 {
			k.add(check.AddonDown, fault, "", fmt.Sprintf("%s is unavailable on %d nodes that are up", name, r.Starting),
				"kubectl -n kube-system describe daemonset "+name)
		}
	}
	c := k.Inventory.Cluster
	if c.CNI.Mode != inventory.CNIRoutes || !k.api.Removed(ctx, "daemonset/"+steps.PolicyEngine) {
		return // Another CNI is responsible for the policies, or the engine is not known to be absent.
	}
	policies, err := kube.List[struct{ Metadata kubeobj.Metadata }](ctx, k.api, "networkpolicies", "--all-namespaces")
	switch {
	case c.NetworkPolicy:
		k.add(check.PolicyUnenforced, fault, "", "the inventory has networkPolicy: true, but "+steps.PolicyEngine+" is not installed",
			k.kubeinit("apply"))
	case err != nil:
		k.add(check.NotChecked, warning, "", fmt.Sprintf("the NetworkPolicies are unknown: %v", err), k.kubeinit("status"))
	case len(policies) > 0:
		first := policies[0].Metadata
		k.add(check.PolicyUnenforced, fault, "",
			fmt.Sprintf("kubeinit's pod network does not enforce the cluster's NetworkPolicies, such as %s/%s", first.Namespace, first.Name),
			"set networkPolicy: true in "+k.File+", then "+k.kubeinit("apply"))
	}
}
