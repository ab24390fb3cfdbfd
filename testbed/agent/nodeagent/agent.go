// Package nodeagent enforces the Planets of a cluster for the pods of one node, and reports to the controller.
//
// For each Planet, an enforcer shapes the traffic of this node's pods as the Planet's status says.
// The agent reports the results in an annotation of a Lease.
package nodeagent

import (
	"cmp"
	"context"
	"encoding/json"
	"log/slog"
	"net/netip"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/testbed/agent/cnicache"
	"github.com/planetmesh/planetmesh/testbed/agent/kube"
	"github.com/planetmesh/planetmesh/testbed/agent/rtt"
	"github.com/planetmesh/planetmesh/testbed/enforcer"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
	"github.com/planetmesh/planetmesh/testbed/podshaper"
)

// cniInterval is how often the agent looks for new pods while the cluster has a Planet.
const cniInterval = 100 * time.Millisecond

// Identity names the agent's node and pod.
type Identity struct{ Node, Pod, PodUID string }

// Agent runs one enforcer for each Planet, each in its own goroutine. So a large Planet does not delay the timeline of
// another Planet.
type Agent struct {
	self       Identity
	client     *kube.Client
	namespaces *podshaper.Namespaces
	cni        *cnicache.Cache
	prober     enforcer.Prober
	log        *slog.Logger
}

// New returns an agent that is not yet running.
func New(self Identity, client *kube.Client, namespaces *podshaper.Namespaces, cni *cnicache.Cache, prober enforcer.Prober, log *slog.Logger) *Agent {
	return &Agent{self: self, client: client, namespaces: namespaces, cni: cni, prober: prober, log: log}
}

// Run enforces the Planets until ctx ends, and then leaves all traffic unshaped. It starts an enforcer for each new Planet,
// passes each new version of the Planet on, and stops the enforcer when the Planet is deleted. Run also reports the
// addresses of the node's pods and the RTTs to the other nodes.
func (a *Agent) Run(ctx context.Context) error {
	changed := make(chan struct{}, 1)
	planets, err := kube.Watch[planetapi.Planet](ctx, a.client, kube.Planets, "", func(string) { offer(changed, struct{}{}) })
	if err != nil {
		return err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	reporter := newReporter(a.self, a.client, a.log)
	wg.Go(func() { reporter.run(ctx) })
	nodes := make(chan []netip.Addr, 1)
	wg.Go(func() { a.watchNodes(ctx, nodes) })
	wg.Go(func() { rtt.Survey(ctx, nodes, reporter.setRTTs) })
	type running struct {
		planet  *planetapi.Planet      // the last version that the loop has seen
		updates chan *planetapi.Planet // leads to the enforcer's goroutine; closing it stops the enforcer
	}
	enforcers := make(map[string]running) // by UID
	for ctx.Err() == nil {
		// Each Planet that still exists moves from old to the new map.
		old := enforcers
		enforcers = make(map[string]running)
		for _, p := range planets.All() {
			e, ok := old[p.Metadata.UID]
			delete(old, p.Metadata.UID)
			if !ok {
				e.updates = make(chan *planetapi.Planet, 1)
				log := a.log.With("namespace", p.Metadata.Namespace, "planet", p.Metadata.Name)
				wg.Go(func() {
					shapers := enforcer.New(a.self.Node, a.namespaces, a.prober, log)
					reporter.add(p.Metadata.UID, shapers.Counters)
					defer reporter.remove(p.Metadata.UID)
					enforce(ctx, shapers, p.Metadata.UID, e.updates, reporter)
				})
			}
			// Until the controller has assigned the pods for a new spec, the old spec stays in effect.
			if p != e.planet && p.Status.ObservedGeneration == p.Metadata.Generation {
				offer(e.updates, p)
			}
			enforcers[p.Metadata.UID] = running{p, e.updates}
		}
		for _, e := range old { // only the deleted Planets remain in old
			close(e.updates)
		}
		// The CNI cache, which has the addresses of new pods, sends no events. So the loop polls it while a Planet exists.
		var poll <-chan time.Time
		if len(enforcers) > 0 {
			poll = time.After(cniInterval)
		}
		reporter.setAddresses(a.podAddresses(planets))
		select {
		case <-poll:
		case <-changed:
		case <-ctx.Done():
		}
	}
	return nil
}

// podAddresses returns the addresses of this node's pods in the namespaces that have a Planet, by the UID of the pod.
func (a *Agent) podAddresses(planets *kube.Cache[planetapi.Planet]) map[string][]string {
	addresses := make(map[string][]string)
	for _, pod := range a.cni.Pods() {
		if len(planets.In(pod.Namespace)) > 0 {
			addresses[pod.UID] = pod.Addresses
		}
	}
	return addresses
}

// enforce applies each version of a Planet, and applies it again at the time that the enforcer asks for. It passes the
// results to the reporter, and returns when updates is closed or ctx ends.
func enforce(ctx context.Context, e *enforcer.Enforcer, uid string, updates <-chan *planetapi.Planet, reporter *reporter) {
	defer reporter.set(uid, nil)
	defer e.Close()
	var current *planetapi.Planet
	var again <-chan time.Time // nil while there is nothing to enforce
	for {
		select {
		case <-ctx.Done():
			return
		case <-again:
		case current = <-updates:
			if current == nil { // the channel is closed
				return
			}
		}
		r, next := e.Apply(current, time.Now())
		reporter.set(uid, r)
		if r == nil { // the Planet has no pod on this node, or has ended
			again = nil
		} else {
			again = time.After(time.Until(next))
		}
	}
}

// watchNodes offers the addresses of the cluster's nodes whenever they change, until ctx ends.
func (a *Agent) watchNodes(ctx context.Context, nodes chan []netip.Addr) {
	changed := make(chan struct{}, 1)
	target := kube.Target{Resource: kube.ConfigMaps, Namespace: planetapi.Namespace, Name: planetapi.NodesConfigMap}
	stored, err := kube.WatchTarget[planetapi.ConfigMap](ctx, a.client, target, func(string) { offer(changed, struct{}{}) })
	for err == nil { // err does not change, so the loop runs only if the watch has started
		select {
		case <-ctx.Done():
			return
		case <-changed:
		}
		for _, m := range stored.All() {
			var addresses []netip.Addr
			if err := json.Unmarshal([]byte(cmp.Or(m.Data.JSON, "[]")), &addresses); err != nil {
				a.log.Error("cannot decode the addresses of the nodes", "error", err)
				continue
			}
			offer(nodes, addresses)
		}
	}
	if ctx.Err() == nil {
		a.log.Error("cannot watch the addresses of the nodes", "error", err)
	}
}

// offer sends a value on a channel of capacity 1 without blocking. It replaces a value that has not been received yet.
func offer[T any](c chan T, value T) {
	for {
		select {
		case c <- value:
			return
		case <-c:
		}
	}
}
