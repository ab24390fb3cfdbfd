package isolation

import (
	"context"
	"encoding/json"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// Annotation is the key of the Node annotation that lists the addresses of the tenants' pods on that node, as Members in JSON.
// A node's daemon sets the annotation after it has loaded the rules. The admission plug-in NodeRestriction lets a node
// annotate only its own Node.
const Annotation = "planetmesh.io/tenant-pods"

const (
	// repairInterval is how often the daemon checks that the rules are still in the kernel.
	repairInterval = 5 * time.Second
	// retryInterval is the pause before the daemon starts the next watch of the Nodes.
	retryInterval = 2 * time.Second
)

// Nodes is what the daemon needs of the API.
type Nodes interface {
	// Watch calls changed with the Annotation of every Node, by name: once at the start, and again after each change.
	// It returns when the watch ends or fails.
	Watch(ctx context.Context, changed func(map[string]string)) error
	// Annotate sets the Annotation of a Node.
	Annotate(ctx context.Context, node, value string) error
}

// Daemon lets the pods of a tenant reach each other across nodes. It publishes the addresses of this node's pods in the
// Annotation of its Node, and puts the addresses that the other Nodes publish into this node's rules. It also loads the
// rules again if another program has removed them.
type Daemon struct {
	table *Table
	nodes Nodes
	log   *slog.Logger
	wake  chan struct{} // makes Run reconcile, after the pods of this node or the annotations have changed

	mu sync.Mutex // guards annotations
	// annotations has the Annotation of every Node, by name. It is nil until the API has answered.
	// The map is replaced and never modified, so a reader may use it after releasing mu.
	annotations map[string]string
}

// NewDaemon returns a daemon that does not run yet.
func NewDaemon(t *Table, n Nodes, log *slog.Logger) *Daemon {
	return &Daemon{table: t, nodes: n, log: log, wake: make(chan struct{}, 1)}
}

// Run keeps the rules and the annotation of this node up to date until ctx ends. The rules stay in the kernel afterwards.
// Run reconciles when the plug-in sends a datagram to the table's socket, when an annotation changes, and every repairInterval.
func (d *Daemon) Run(ctx context.Context) error {
	_ = os.Remove(d.table.socket()) // the previous run may have left its socket; if that stays, ListenPacket fails
	conn, err := new(net.ListenConfig).ListenPacket(ctx, "unixgram", d.table.socket())
	if err != nil {
		return err
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer conn.Close()
	wg.Go(func() { // ends when conn is closed
		for {
			if _, _, err := conn.ReadFrom(make([]byte, 1)); err != nil {
				return
			}
			d.notify()
		}
	})
	wg.Go(func() { d.watch(ctx) }) // ends with ctx
	tick := time.NewTicker(repairInterval)
	defer tick.Stop()
	report := unlessRepeated(func(err error) { d.log.Warn("cannot update the isolation of tenants", "err", err) })
	repair := true // the check of the kernel runs nft, and happens only at the start and on a tick
	for {
		report(d.reconcile(ctx, repair))
		select {
		case <-ctx.Done():
			return nil
		case <-d.wake:
			repair = false
		case <-tick.C:
			repair = true
		}
	}
}

// notify wakes Run, and never blocks.
func (d *Daemon) notify() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// unlessRepeated returns a function that passes an error on to log, unless the error has the same text as the previous error.
// A nil error is not logged, and makes the function forget the previous error.
func unlessRepeated(log func(error)) func(error) {
	last := ""
	return func(err error) {
		if err == nil {
			last = ""
		} else if err.Error() != last {
			last = err.Error()
			log(err)
		}
	}
}

// watch keeps d.annotations up to date until ctx ends, and wakes Run after each change.
func (d *Daemon) watch(ctx context.Context) {
	report := unlessRepeated(func(err error) {
		d.log.Warn("cannot watch the nodes; tenants do not reach new pods on other nodes", "err", err)
	})
	for {
		err := d.nodes.Watch(ctx, func(all map[string]string) {
			d.mu.Lock()
			defer d.mu.Unlock()
			report(nil) // the watch works, so the next failure is logged again
			if d.annotations == nil || !maps.Equal(all, d.annotations) {
				d.annotations = maps.Clone(all)
				d.notify()
			}
		})
		select {
		case <-ctx.Done():
			return
		case <-time.After(retryInterval):
			report(err)
		}
	}
}

// reconcile loads the rules, and then publishes the pods of this node in its annotation. If repair is set, reconcile also
// checks that the rules are still in the kernel, and loads them again if they are missing.
func (d *Daemon) reconcile(ctx context.Context, repair bool) error {
	d.mu.Lock()
	annotations := d.annotations
	d.mu.Unlock()
	c := d.table.config
	local, err := d.table.update(ctx, func(s *state) {
		if annotations != nil { // until the API has answered, the stored remote pods stay valid
			ownPods := membersOf(slices.Collect(maps.Values(s.Pods)))
			s.Remote = remoteMembers(c, annotations, ownPods)
		}
		expectsRules := len(s.Pods) > 0 && s.Loaded != ""
		if repair && expectsRules && !d.table.kernel.Filters(ctx) {
			d.log.Warn("another program removed the rules that isolate tenants; loading them again")
			s.Loaded = "" // makes update load the rules
		}
	})
	published, registered := annotations[c.Node] // a Node that is not known to exist cannot be annotated
	if err != nil || !registered {
		return err
	}
	text, err := json.Marshal(local)
	if err != nil || string(text) == published {
		return err
	}
	return d.nodes.Annotate(ctx, c.Node, string(text))
}

// remoteMembers returns the pod addresses that other nodes publish. Root on those nodes may be hostile. remoteMembers therefore
// accepts only tenants' namespaces, and only addresses in the pod ranges that no tenant's pod on this node has.
func remoteMembers(c Config, annotations map[string]string, local Members) Members {
	isLocal := map[netip.Addr]bool{}
	for _, a := range slices.Concat(slices.Collect(maps.Values(local))...) {
		isLocal[a] = true
	}
	all := Members{}
	for node, text := range annotations {
		var m Members
		if node == c.Node {
			continue
		}
		if err := json.Unmarshal([]byte(text), &m); err != nil {
			continue // the annotation is missing or invalid
		}
		for namespace, list := range m {
			for _, a := range list {
				isPod := slices.ContainsFunc(c.Pods, func(p netip.Prefix) bool { return p.Contains(a) })
				if isPod && !isLocal[a] && strings.HasPrefix(namespace, NamespacePrefix) {
					all[namespace] = append(all[namespace], a)
				}
			}
		}
	}
	return all
}
