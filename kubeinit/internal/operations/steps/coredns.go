package steps

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/kubeobj"
	"github.com/planetmesh/planetmesh/internal/system/sleep"
	"github.com/planetmesh/planetmesh/kubeinit/internal/components/kube"
	"github.com/planetmesh/planetmesh/kubeinit/internal/config/kubeadm"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/host"
	"github.com/planetmesh/planetmesh/kubeinit/internal/executor/phase"
)

// DNS queries should stay within a site, and each site is a Kubernetes zone. Three actions achieve that. ZoneLocalDNS makes
// the DNS Service prefer the client's zone. CoreDNS asks the scheduler for a replica in each zone, once whenZonesReady has
// waited for the zones. At the end of a run, dnsSpread moves replicas to the zones that still have none.

// ZoneLocalDNS returns the action that sends DNS queries to a CoreDNS replica in the client's zone, if the zone has a
// replica. PreferSameZone and PreferClose mean the same. Before Kubernetes 1.35, PreferSameZone needs a feature gate.
func (b *Builder) ZoneLocalDNS() phase.Action {
	near := "PreferSameZone"
	if b.cluster.Version.Minor < 35 {
		near = "PreferClose"
	}
	return &objects{api: b.api, name: "zone-local DNS", amends: kube.DNSService, text: kube.JSON(map[string]any{
		"apiVersion": "v1", "kind": "Service",
		"metadata": map[string]any{"name": "kube-dns", "namespace": "kube-system"},
		"spec":     map[string]any{"trafficDistribution": near},
	})}
}

// CoreDNS returns the action that runs a CoreDNS replica for each site, but at least two, and spreads them over the zones.
// The spread is only a preference, so that the replica of a site that is down runs elsewhere. No replica runs on a lent
// node, whose owner could then answer the queries of other nodes.
func (b *Builder) CoreDNS() phase.Action {
	sites := map[string]bool{}
	for _, h := range b.in.Inventory.Nodes() {
		sites[h.Site] = true
	}
	selector := map[string]any{"matchLabels": map[string]any{"k8s-app": "kube-dns"}}
	// With sameRevision, the spread and kubeadm's anti-affinity ignore the old pods during a rollout. The old pods run on the
	// first control plane, and would otherwise keep the new pods out of that site.
	sameRevision := []string{"pod-template-hash"}
	notLent := map[string]any{"requiredDuringSchedulingIgnoredDuringExecution": map[string]any{"nodeSelectorTerms": []any{
		map[string]any{"matchExpressions": []any{map[string]any{"key": kubeobj.LentLabel, "operator": "DoesNotExist"}}},
	}}}
	return &objects{api: b.api, name: "CoreDNS in every site", amends: kube.CoreDNS, text: kube.JSON(map[string]any{
		"apiVersion": "apps/v1", "kind": "Deployment",
		"metadata": map[string]any{"name": "coredns", "namespace": "kube-system"},
		"spec": map[string]any{
			"replicas": max(2, len(sites)),
			"template": map[string]any{"spec": map[string]any{
				"topologySpreadConstraints": []any{map[string]any{
					"maxSkew": 1, "topologyKey": kubeadm.ZoneLabel, "whenUnsatisfiable": "ScheduleAnyway",
					"labelSelector": selector, "matchLabelKeys": sameRevision,
				}},
				"affinity": map[string]any{"nodeAffinity": notLent, "podAntiAffinity": map[string]any{"preferredDuringSchedulingIgnoredDuringExecution": []any{map[string]any{
					"weight":          100,
					"podAffinityTerm": map[string]any{"topologyKey": "kubernetes.io/hostname", "labelSelector": selector, "matchLabelKeys": sameRevision},
				}}}},
			}},
		},
	})}
}

// whenZonesReady delays an action until every zone has a node that is ready.
type whenZonesReady struct {
	phase.Action
	api *kube.Client
	// dnsReplaced points to Builder.dnsReplaced. Observe sets the flag if the action has changes.
	dnsReplaced *atomic.Bool
}

// Observe returns the changes of the action. If there are any, Observe tells dnsSpread that this run replaces the replicas.
func (w *whenZonesReady) Observe(ctx context.Context, h host.Host) ([]phase.Change, error) {
	changes, err := w.Action.Observe(ctx, h)
	if len(changes) > 0 {
		w.dnsReplaced.Store(true)
	}
	return changes, err
}

// notReadyTaint is TaintNodeNotReady of k8s.io/api/core/v1.
const notReadyTaint = "node.kubernetes.io/not-ready"

// justReady reports whether a node is ready, but kube-controller-manager has yet to remove the taint not-ready.
func justReady(n kubeobj.Node) bool {
	return n.Status.Conditions.Ready() && slices.ContainsFunc(n.Spec.Taints, func(t kubeobj.Taint) bool { return t.Key == notReadyTaint })
}

// zoneWait covers a kubelet that has just got its pod network: the kubelet checks every 5 s, and reports every 10 s.
// A zone that takes longer is left to dnsSpread.
const zoneWait = 20 * time.Second

// Apply waits for at most zoneWait until each zone has a ready node, and then applies the action in any case. It does not
// wait for a zone whose nodes are all down.
func (w *whenZonesReady) Apply(ctx context.Context, h host.Host, log func(string)) error {
	if err := kube.Poll(ctx, zoneWait, func() error {
		nodes, err := kube.List[kubeobj.Node](ctx, w.api, "nodes")
		for _, n := range nodes {
			zone := n.Metadata.Labels[kubeadm.ZoneLabel]
			if !n.Down() && !hasReadyNode(nodes, zone) {
				return errors.New("no node is ready in zone " + zone)
			}
		}
		return err
	}); err != nil {
		log(err.Error())
	}
	return w.Action.Apply(ctx, h, log)
}

// hasReadyNode reports whether a zone has a node that is ready and does not have the taint not-ready.
func hasReadyNode(nodes []kubeobj.Node, zone string) bool {
	return slices.ContainsFunc(nodes, func(n kubeobj.Node) bool {
		return n.Metadata.Labels[kubeadm.ZoneLabel] == zone && n.Status.Conditions.Ready() && !justReady(n)
	})
}

// dnsSpread is the action that moves CoreDNS replicas to zones that have none. The scheduler never moves a pod, so a site
// that joins later, was down or was drained would otherwise stay without a replica. If only one zone can run replicas,
// each node counts as a zone, so that DNS survives the loss of a node.
type dnsSpread struct {
	api  *kube.Client
	warn func(string) // may be nil
	// replaced is set if this run replaces the replicas: a plan cannot know where they will start.
	replaced *atomic.Bool
	// taintStays is set once a ready node has kept notReadyTaint for longer than zoneWait.
	taintStays atomic.Bool
}

// String is the title of the step.
func (*dnsSpread) String() string { return "placement of CoreDNS" }

// dnsPlacement is where the replicas run.
type dnsPlacement struct {
	missing []string // zones that could run a replica and have none
	surplus []string // ready pods whose zone already has a ready replica
	settled bool     // all pods are ready, except those on nodes that are down
}

// takesDNS reports whether CoreDNS can be scheduled on a node. The tolerations are kubeadm's
// (phases/addons/dns/manifests.go).
func takesDNS(n kubeobj.Node) bool {
	if !n.Status.Conditions.Ready() || n.Spec.Unschedulable || n.Lent() {
		return false
	}
	for _, t := range n.Spec.Taints {
		tolerated := t.Key == "CriticalAddonsOnly" || taintID(t) == taintID(controlPlaneTaint)
		if !tolerated && t.Effect != "PreferNoSchedule" {
			return false
		}
	}
	return true
}

// hasOneZone reports whether all nodes that can run CoreDNS are in the same zone.
func hasOneZone(nodes []kubeobj.Node) bool {
	zones := map[string]bool{}
	for _, n := range nodes {
		if takesDNS(n) {
			zones[n.Metadata.Labels[kubeadm.ZoneLabel]] = true
		}
	}
	return len(zones) == 1
}

// settledNodes lists the nodes, after waiting until no ready node has the taint not-ready. A replica that is deleted earlier
// would be scheduled in its old zone again. If the taint outlasts zoneWait, settledNodes warns, and later calls do not wait.
func (s *dnsSpread) settledNodes(ctx context.Context) ([]kubeobj.Node, error) {
	end := time.Now().Add(zoneWait)
	for range kube.Attempts(ctx, time.Second) {
		nodes, err := kube.List[kubeobj.Node](ctx, s.api, "nodes")
		i := slices.IndexFunc(nodes, justReady)
		if err != nil || i < 0 || s.taintStays.Load() {
			return nodes, err
		}
		if time.Now().After(end) {
			s.taintStays.Store(true)
			if s.warn != nil {
				s.warn("node " + nodes[i].Metadata.Name + " is ready but still has the taint " + notReadyTaint +
					", so no CoreDNS replica moves to that node; check kube-controller-manager, and run kubeinit apply again")
			}
			return nodes, nil
		}
	}
	return nil, context.Cause(ctx)
}

// read returns the current placement of the replicas. It lists the pods last, because a replica can fail during the wait
// for the nodes.
func (s *dnsSpread) read(ctx context.Context) (dnsPlacement, error) {
	p := dnsPlacement{settled: true}
	nodes, err := s.settledNodes(ctx)
	if err != nil {
		return p, err
	}
	pods, err := kube.List[kubeobj.Pod](ctx, s.api, "pods", "-n", "kube-system", "-l", "k8s-app=kube-dns")
	if len(pods) == 0 {
		return p, err
	}
	zoneOf := map[string]string{} // by node name
	missing := map[string]bool{}  // the zones that could run a replica and have none
	served := map[string]bool{}   // the zones with a ready replica
	down := map[string]bool{}     // by node name
	byNode := hasOneZone(nodes)
	for _, n := range nodes {
		down[n.Metadata.Name] = n.Down()
		zone := n.Metadata.Labels[kubeadm.ZoneLabel]
		if byNode {
			zone = n.Metadata.Name
		}
		zoneOf[n.Metadata.Name] = zone
		if zone != "" && takesDNS(n) {
			missing[zone] = true
		}
	}
	// missing begins with all zones that could run a replica. Each live pod, ready or not, takes its zone out.
	for _, pod := range pods {
		if pod.Metadata.Terminating() || pod.Status.Phase == "Failed" || pod.Status.Phase == "Succeeded" {
			continue
		}
		zone := zoneOf[pod.Spec.NodeName]
		delete(missing, zone)
		switch {
		case down[pod.Spec.NodeName]: // Kubernetes replaces this pod only after five minutes.
		case !pod.Status.Conditions.Ready():
			p.settled = false
		case served[zone]:
			p.surplus = append(p.surplus, pod.Metadata.Name)
		default:
			served[zone] = true
		}
	}
	p.missing = slices.Sorted(maps.Keys(missing))
	return p, err
}

// Observe reports a change if a zone has no replica while another has several.
func (s *dnsSpread) Observe(ctx context.Context, _ host.Host) ([]phase.Change, error) {
	if s.replaced.Load() {
		return []phase.Change{{What: s.String()}}, nil
	}
	p, err := s.read(ctx)
	if errors.Is(err, kube.ErrNoCluster) {
		return nil, nil
	}
	if err != nil || len(p.missing) == 0 || len(p.surplus) == 0 {
		return nil, err
	}
	return []phase.Change{{What: s.String(), To: "a replica in " + strings.Join(p.missing, ", ")}}, nil
}

// Apply deletes surplus replicas, one at a time, and lets the scheduler place their successors. If the scheduler does not
// choose a zone without a replica, for example for lack of memory, Apply only warns.
func (s *dnsSpread) Apply(ctx context.Context, _ host.Host, log func(string)) error {
	const spareTries = 2 // deletions beyond one for each zone without a replica
	p, err := s.read(ctx)
	for left := len(p.missing) + spareTries; err == nil && len(p.missing) > 0 && len(p.surplus) > 0; left-- {
		if left == 0 {
			if s.warn != nil {
				s.warn("the scheduler places no CoreDNS replica in " + strings.Join(p.missing, ", ") + "; kubectl describe nodes shows their free resources")
			}
			return nil
		}
		log("moving " + p.surplus[0])
		if _, err := s.api.Kubectl(ctx, "-n", "kube-system", "delete", "pod", p.surplus[0], "--ignore-not-found", "--wait=false"); err != nil {
			return err
		}
		if err := sleep.For(ctx, time.Second); err != nil { // The ReplicaSet needs a moment to create the successor.
			return err
		}
		err = kube.Poll(ctx, kube.ReadyTimeout, func() (err error) {
			p, err = s.read(ctx) // The next round of the loop uses the new placement.
			if err == nil && !p.settled {
				err = errors.New("a CoreDNS replica is not ready: kubectl -n kube-system describe pods -l k8s-app=kube-dns")
			}
			return err
		})
	}
	return err
}

// Verify does nothing: Apply has waited.
func (*dnsSpread) Verify(context.Context, host.Host) error { return nil }

// Undo does nothing.
func (*dnsSpread) Undo(context.Context, host.Host) error { return nil }
