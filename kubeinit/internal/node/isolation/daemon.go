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

// Annotation of a Node has the addresses of its tenants' pods, as Members in JSON. A Node has it once its daemon has
// loaded the rules. The admission plug-in NodeRestriction lets a node write only its own.
const Annotation = "planetmesh.io/tenant-pods"

const (
	// repairInterval is how often the daemon checks that the rules are still in the kernel.
	repairInterval = 5 * time.Second
	retryInterval  = 2 * time.Second
)

// Nodes is what the daemon needs of the API.
type Nodes interface {
	// Watch calls changed with the Annotation of every Node, by name, now and after each change, until it fails.
	Watch(ctx context.Context, changed func(map[string]string)) error
	// Annotate sets the Annotation of a Node.
	Annotate(ctx context.Context, node, value string) error
}

// Daemon publishes the pods of this node, and lets them reach their tenant's pods on other nodes.
type Daemon struct {
	table *Table
	nodes Nodes
	log   *slog.Logger
	wake  chan struct{}

	mu          sync.Mutex
	annotations map[string]string // nil until the API has answered; replaced, never changed
}

// NewDaemon returns a daemon that does not run yet.
func NewDaemon(t *Table, n Nodes, log *slog.Logger) *Daemon {
	return &Daemon{table: t, nodes: n, log: log, wake: make(chan struct{}, 1)}
}

// Run works until ctx ends. The rules stay in the kernel.
func (d *Daemon) Run(ctx context.Context) error {
	_ = os.Remove(d.table.socket()) // that of the previous run; ListenPacket reports a failure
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
	for repair := true; ; {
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

func (d *Daemon) notify() {
	select {
	case d.wake <- struct{}{}:
	default:
	}
}

// unlessRepeated returns a function that passes an error on to log, unless it is nil or the same as the last one.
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

func (d *Daemon) watch(ctx context.Context) {
	report := unlessRepeated(func(err error) {
		d.log.Warn("cannot watch the nodes; tenants do not reach new pods on other nodes", "err", err)
	})
	for {
		err := d.nodes.Watch(ctx, func(all map[string]string) {
			d.mu.Lock()
			defer d.mu.Unlock()
			report(nil)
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

// reconcile loads the rules, and then publishes the pods of this node. With repair it asks the kernel what it has.
func (d *Daemon) reconcile(ctx context.Context, repair bool) error {
	d.mu.Lock()
	annotations := d.annotations
	d.mu.Unlock()
	c := d.table.config
	local, err := d.table.update(ctx, func(s *state) {
		if annotations != nil {
			s.Remote = remoteMembers(c, annotations, membersOf(slices.Collect(maps.Values(s.Pods))))
		}
		if repair && len(s.Pods) > 0 && s.Loaded != "" && !d.table.kernel.Filters(ctx) {
			d.log.Warn("another program removed the rules that isolate tenants; loading them again")
			s.Loaded = ""
		}
	})
	published, registered := annotations[c.Node]
	if err != nil || !registered {
		return err
	}
	text, err := json.Marshal(local)
	if err != nil || string(text) == published {
		return err
	}
	return d.nodes.Annotate(ctx, c.Node, string(text))
}

// remoteMembers returns the pods that other nodes publish. Root on those nodes may be hostile, so only pod addresses
// count, and none that a tenant's pod on this node has.
func remoteMembers(c Config, annotations map[string]string, local Members) Members {
	here := map[netip.Addr]bool{}
	for _, a := range slices.Concat(slices.Collect(maps.Values(local))...) {
		here[a] = true
	}
	all := Members{}
	for node, text := range annotations {
		var m Members
		if node == c.Node || json.Unmarshal([]byte(text), &m) != nil {
			continue
		}
		for namespace, list := range m {
			for _, a := range list {
				isPod := slices.ContainsFunc(c.Pods, func(p netip.Prefix) bool { return p.Contains(a) })
				if isPod && !here[a] && strings.HasPrefix(namespace, NamespacePrefix) {
					all[namespace] = append(all[namespace], a)
				}
			}
		}
	}
	return all
}
