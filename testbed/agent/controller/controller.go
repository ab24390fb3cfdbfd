// Package controller validates Planets, assigns pods to locations, and tells pods and users what is in effect.
// It keeps no state of its own: the status of a Planet is both its output and the input of the agents.
//
// An agent reports to the controller in a Lease. Once a pod is in effect, the controller gives it the annotation and the
// readiness condition planetapi.InEffect, for which the pod can wait.
package controller

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/util/workqueue"

	"github.com/planetmesh/planetmesh/testbed/agent/kube"
	"github.com/planetmesh/planetmesh/testbed/planetapi"
)

const (
	workers       = 8           // namespaces in progress at once
	parallelPods  = 16          // patches in flight for one namespace: each takes an etcd round trip between sites
	resync        = time.Second // how often all Planets are updated without an event; also the pause before a retry
	updateTimeout = 30 * time.Second
)

// Controller updates a namespace whenever one of its objects or an agent's report changes. Several workers take the
// namespaces from a queue, which never gives the same namespace to two workers at once.
type Controller struct {
	client *kube.Client
	log    *slog.Logger
	queue  *workqueue.Typed[string] // the namespaces that need an update

	planets  *kube.Cache[planetapi.Planet]
	pods     *kube.Cache[pod]
	services *kube.Cache[service]
	leases   *kube.Cache[lease]

	mu       sync.Mutex                     // guards networks
	networks map[string]map[string]*network // the compiled specs, by the namespace and the UID of their Planet
}

// New returns a controller that is not yet running.
func New(client *kube.Client, log *slog.Logger) *Controller {
	return &Controller{client: client, log: log, queue: workqueue.NewTyped[string](), networks: make(map[string]map[string]*network)}
}

// Run works until ctx ends.
func (c *Controller) Run(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	context.AfterFunc(ctx, c.queue.ShutDown)
	g.Go(func() error {
		if err := c.watch(ctx); err != nil {
			return err
		}
		g.Go(func() error { return serveWebhook(ctx, c.client, c.log) })
		g.Go(func() error { return publish(ctx, c, planetapi.NodesConfigMap, nodeAddresses) })
		g.Go(func() error { return publish(ctx, c, planetapi.RTTConfigMap, nodeRTTs) })
		for range workers {
			g.Go(func() error { c.work(ctx); return nil })
		}
		// Timelines advance and reports expire without an event. Queuing the agents' namespace updates all Planets.
		for tick := time.Tick(resync); ctx.Err() == nil; <-tick {
			c.queue.Add(planetapi.Namespace)
		}
		return nil
	})
	return g.Wait()
}

// watch starts the caches, and waits until they are filled. Each change of an object queues the object's namespace.
func (c *Controller) watch(ctx context.Context) (err error) {
	const allNamespaces = ""
	if c.planets, err = kube.Watch[planetapi.Planet](ctx, c.client, kube.Planets, allNamespaces, c.queue.Add); err != nil {
		return err
	}
	if c.pods, err = kube.Watch[pod](ctx, c.client, kube.Pods, allNamespaces, c.queue.Add); err != nil {
		return err
	}
	if c.services, err = kube.Watch[service](ctx, c.client, kube.Services, allNamespaces, c.queue.Add); err != nil {
		return err
	}
	c.leases, err = kube.Watch[lease](ctx, c.client, kube.Leases, planetapi.Namespace, c.queue.Add)
	return err
}

// work updates the namespaces from the queue, until the queue is shut down.
func (c *Controller) work(ctx context.Context) {
	for {
		name, stopped := c.queue.Get()
		if stopped {
			return
		}
		if name == planetapi.Namespace { // the agents' pods and Leases are in this namespace, and concern every Planet
			for _, p := range c.planets.All() {
				if p.Metadata.Namespace != planetapi.Namespace {
					c.queue.Add(p.Metadata.Namespace)
				}
			}
		}
		err := c.update(ctx, name)
		// After a conflict or a missing object, the cache was behind. The cache's next event queues the namespace again.
		cacheWasBehind := apierrors.IsConflict(err) || apierrors.IsNotFound(err)
		if err != nil && ctx.Err() == nil && !cacheWasBehind {
			c.log.Error("cannot update a namespace; trying again", "namespace", name, "error", err)
			time.AfterFunc(resync, func() { c.queue.Add(name) })
		}
		c.queue.Done(name)
	}
}

// update writes the status of the Planets of a namespace, and then the annotations of its pods.
func (c *Controller) update(ctx context.Context, name string) error {
	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()
	planets := c.planets.In(name)
	pods := c.pods.In(name)
	// The oldest come first, because a pod that several Planets select belongs to the oldest Planet.
	slices.SortFunc(planets, func(a, b *planetapi.Planet) int { return byAge(a.Metadata, b.Metadata) })
	slices.SortFunc(pods, func(a, b *pod) int { return byAge(a.Metadata, b.Metadata) })
	ns := namespace{
		pods: pods, services: clusterIPs(c.services.In(name)), now: time.Now(), owners: make(map[string]string),
		agents: runningAgents(c.pods.In(planetapi.Namespace), c.leases.All()),
	}
	networks := c.compiled(name, planets)
	var statuses []planetapi.Status
	for _, p := range planets {
		n := networks[p.Metadata.UID]
		status := ns.status(p, n)
		if needsWrite(p.Status, status, ns.now.Sub(n.written)) {
			if err := c.writeStatus(ctx, p, status); err != nil {
				return err
			}
			n.written = ns.now
		}
		statuses = append(statuses, status)
	}
	var g errgroup.Group
	g.SetLimit(parallelPods)
	want := annotations(statuses, pods)
	for _, p := range pods {
		if location := want[p.Metadata.UID]; location != p.Metadata.Annotations[planetapi.InEffect] {
			g.Go(func() error { return c.annotate(ctx, p, location) })
		}
	}
	return g.Wait()
}

// compiled returns the networks of the Planets of a namespace, by UID. It compiles only the specs that are new or have
// changed, and forgets the networks of deleted Planets.
func (c *Controller) compiled(namespace string, planets []*planetapi.Planet) map[string]*network {
	c.mu.Lock()
	old := c.networks[namespace]
	delete(c.networks, namespace)
	c.mu.Unlock()
	networks := make(map[string]*network)
	for _, p := range planets {
		n := old[p.Metadata.UID]
		if n == nil || n.generation != p.Metadata.Generation {
			n = compile(p)
		}
		networks[p.Metadata.UID] = n
	}
	if len(networks) > 0 {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.networks[namespace] = networks
	}
	return networks
}

// patchOperation is one operation of a JSON patch (RFC 6902).
type patchOperation struct {
	Op    string `json:"op"`
	Path  string `json:"path"`
	Value any    `json:"value"`
}

// writeStatus replaces the status of p. It fails with a conflict unless p is the current version.
func (c *Controller) writeStatus(ctx context.Context, p *planetapi.Planet, status planetapi.Status) error {
	target := kube.Target{Resource: kube.Planets, Namespace: p.Metadata.Namespace, Name: p.Metadata.Name, Status: true}
	return kube.Patch(ctx, c.client, target, types.JSONPatchType, []patchOperation{
		{"replace", "/metadata/resourceVersion", p.Metadata.ResourceVersion}, {"add", "/status", status},
	})
}

// annotate sets the annotation and the condition planetapi.InEffect of a pod, or removes both if location is empty.
// It patches the status subresource, which takes annotations too. So the controller needs no right to change a pod's spec.
func (c *Controller) annotate(ctx context.Context, p *pod, location string) error {
	var patch struct {
		Metadata struct {
			UID         string             `json:"uid"` // a pod that has replaced p refuses the patch
			Annotations map[string]*string `json:"annotations"`
		} `json:"metadata"`
		Status struct {
			Conditions [1]map[string]string `json:"conditions"`
		} `json:"status"`
	}
	patch.Metadata.UID = p.Metadata.UID
	// In a strategic merge patch, null deletes an annotation, and "$patch": "delete" deletes an element of a list.
	patch.Metadata.Annotations = map[string]*string{planetapi.InEffect: nil}
	patch.Status.Conditions[0] = map[string]string{"type": planetapi.InEffect, "$patch": "delete"}
	if location != "" {
		patch.Metadata.Annotations[planetapi.InEffect] = &location
		patch.Status.Conditions[0] = map[string]string{"type": planetapi.InEffect, "status": "True", "lastTransitionTime": time.Now().UTC().Format(time.RFC3339)}
	}
	target := kube.Target{Resource: kube.Pods, Namespace: p.Metadata.Namespace, Name: p.Metadata.Name, Status: true}
	return kube.Patch(ctx, c.client, target, types.StrategicMergePatchType, patch)
}
