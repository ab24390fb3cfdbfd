package overlaytest

import (
	"context"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing/synctest"
	"time"

	"github.com/planetmesh/planetmesh/overlay"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Gateway is one gateway of a World. Call its methods from the goroutine that owns the World.
type Gateway struct {
	Index    int
	Name     string
	Site     string
	Prefixes []netip.Prefix // that it was granted

	world  *World
	host   *Host
	behind []NATOptions // that hide it, the outermost first
	nats   []*NAT       // of behind
	disk   *disk
	backup *overlay.MemStore // the disk as it was right after the first join
	second bool              // of two gateways of its site
	routes []overlay.Route   // nil: all that is granted
	offset atomic.Int64      // of its clock, in nanoseconds

	mesh     *overlay.Mesh  // nil: does not run
	inside   simhook.Inside // of mesh
	run      *observedRun
	id       trust.GatewayID
	began    time.Time // when mesh was started
	attacker *attacker // nil: honest
	lied     bool      // since it was started
}

// Mesh returns the running mesh, nil if there is none.
func (g *Gateway) Mesh() *overlay.Mesh { return g.mesh }

// Host returns the gateway's host in the underlay.
func (g *Gateway) Host() *Host { return g.host }

// now is the gateway's wall clock.
func (g *Gateway) now() time.Time { return time.Now().Add(time.Duration(g.offset.Load())) }

// SetClock skews the gateway's wall clock by offset from now on. Its timers are not affected.
func (g *Gateway) SetClock(offset time.Duration) { g.offset.Store(int64(offset)) }

// config is what the gateway is started with.
func (g *Gateway) config() overlay.Config {
	c := overlay.Config{
		Store: g.disk.open(), Device: overlay.DeviceNone, Port: overlay.DefaultPort,
		ListenPacket: g.host.ListenPacket, LocalAddrs: g.host.Addrs, Now: g.now, Routes: g.routes,
		LookupHost: g.world.lookupFor(g),
	}
	if g.world.options.Configure != nil {
		g.world.options.Configure(g, &c)
	}
	return c
}

// observedRun passes the events of one run of a gateway to the invariants. A crashed run shuts down in the
// background, and its events must not count for the next one.
type observedRun struct {
	mu      sync.Mutex
	crashed bool
}

func (r *observedRun) report(event func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.crashed {
		event()
	}
}

func (r *observedRun) crash() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.crashed = true
}

// Start starts the gateway with the state on its disk. A running one is left
// alone.
func (g *Gateway) Start() error {
	if g.mesh != nil {
		return nil
	}
	w, run := g.world, new(observedRun)
	g.run = run
	hooks := &simhook.Hooks{
		Opened: func(i simhook.Inside) {
			g.inside = i
			g.id = i.ID()
			w.invariants.identified(g, g.id)
		},
		Accepted:  func(r *record.Record) { run.report(func() { w.invariants.accepted(g, r) }) },
		Applied:   func(d engine.Desired) { run.report(func() { w.invariants.applied(g, d) }) },
		GossipIn:  func(peer trust.GatewayID, b []byte) [][]byte { return w.gossip.hear(w, peer, b) },
		Reachable: func(peer trust.GatewayID, alive bool) { run.report(func() { w.invariants.reachable(g, peer, alive) }) },
	}
	w.share(hooks)
	g.lied = false
	w.invariants.started(g)
	if w.options.Carrier != Nothing {
		hooks.Device = g.openDevice
	}
	m, err := overlay.Open(simhook.NewContext(w.t.Context(), hooks), g.config())
	if err != nil {
		return fmt.Errorf("start %s: %w", g.Name, err)
	}
	g.mesh, g.began = m, time.Now()
	if g.backup == nil {
		g.backup = g.disk.open().Clone()
	}
	return nil
}

func (g *Gateway) mustStart() {
	g.world.t.Helper()
	if err := g.Start(); err != nil {
		g.world.t.Fatal(err)
	}
}

// Stop shuts the gateway down cleanly.
func (g *Gateway) Stop() error {
	if g.mesh == nil {
		return nil
	}
	g.world.invariants.stopped(g)
	g.stopAttacks()
	m := g.mesh
	g.mesh, g.inside = nil, nil
	return m.Close()
}

// Crash ends the gateway like a power failure: nothing that it sends from now
// on leaves it, nothing that it stores from now on is on its disk.
func (g *Gateway) Crash() {
	if g.mesh == nil {
		return
	}
	w := g.world
	g.run.crash()
	w.invariants.stopped(g)
	g.host.Crash()
	g.disk.crash()
	g.stopAttacks()
	m := g.mesh
	g.mesh, g.inside = nil, nil
	w.closing.Go(func() { _ = m.Close() }) // errors about its lost disk are expected
}

// Restore resets the disk to its state right after the first start, as from an old backup. The gateway
// must not be running.
func (g *Gateway) Restore() { g.disk.replace(g.backup) }

// Enrol enrols the gateway again, with new keys under the same name and a ticket of the first gateway,
// which must be running. The gateway must not be running.
func (g *Gateway) Enrol() error {
	g.disk.replace(nil)
	g.backup = nil
	g.world.invariants.changed(g) // its old self is superseded
	return g.world.enrol(g)
}

// SetRoutes changes what the gateway announces, also for later starts; nil
// means all that is granted.
func (g *Gateway) SetRoutes(routes []overlay.Route) error {
	g.routes = routes
	g.world.invariants.changed(g)
	if g.mesh == nil {
		return nil
	}
	if routes == nil {
		for _, p := range g.Prefixes {
			routes = append(routes, overlay.Route{Prefix: p})
		}
	}
	return g.mesh.SetRoutes(context.Background(), routes)
}

// compare says why the views of the running gateways are not identical and
// complete as far as they are connected.
func (w *World) compare() error {
	for _, part := range w.parts() {
		if err := w.compareIn(part); err != nil {
			return err
		}
	}
	return nil
}

// parts returns the running gateways, grouped by bidirectional reachability.
func (w *World) parts() [][]*Gateway {
	var parts [][]*Gateway
	seen := make(map[*Gateway]bool)
	running := w.Running()
	for _, g := range running {
		if seen[g] {
			continue
		}
		seen[g] = true
		part := []*Gateway{g}
		for i := 0; i < len(part); i++ {
			for _, other := range running {
				if !seen[other] && w.connected(part[i], other) {
					seen[other] = true
					part = append(part, other)
				}
			}
		}
		parts = append(parts, part)
	}
	return parts
}

// connected reports whether packets pass in both directions between two gateways.
func (w *World) connected(a, b *Gateway) bool {
	return w.network.Connected(a.host.addr, b.host.addr) && w.network.Connected(b.host.addr, a.host.addr)
}

// meets reports whether two gateways can find a direct path.
func (w *World) meets(a, b *Gateway) bool {
	return w.connected(a, b) && finds(a, b)
}

// arrives reports whether two gateways find a path to each other: directly, or relayed by the first
// gateway.
func (w *World) arrives(a, b *Gateway) bool {
	relay := w.gateways[0]
	return w.meets(a, b) || a != relay && b != relay && relay.mesh != nil && w.meets(a, relay) && w.meets(relay, b)
}

// compareIn is compare for gateways that reach each other. Records come first:
// they are the cheapest to compare.
func (w *World) compareIn(part []*Gateway) error {
	part = slices.DeleteFunc(slices.Clone(part), func(g *Gateway) bool { return g.lied })
	if len(part) == 0 {
		return nil
	}
	first := part[0]
	want := first.inside.Summary()
	for _, g := range part[1:] {
		if g.inside.Summary() != want {
			return fmt.Errorf("%s and %s hold different records: %s", first.Name, g.Name, w.difference(first, g))
		}
	}
	owners, announced := make(map[netip.Prefix]trust.GatewayID), make([][]overlay.Route, len(w.gateways))
	for _, g := range part {
		announced[g.Index] = g.mesh.Routes()
	}
	for _, g := range part {
		if err := w.complete(g, part, announced); err != nil {
			return err
		}
		for _, r := range g.inside.Desired().Routes {
			if other, seen := owners[r.Prefix]; seen && other != r.Peer {
				return fmt.Errorf("%s reaches %v through %s, another gateway does not", g.Name, r.Prefix, r.Name)
			}
			owners[r.Prefix] = r.Peer
		}
	}
	return nil
}

// complete says what g lacks of the gateways that it reaches.
func (w *World) complete(g *Gateway, part []*Gateway, announced [][]overlay.Route) error {
	routes := make(map[netip.Prefix]string)
	for _, r := range g.inside.Desired().Routes {
		routes[r.Prefix] = r.Site
	}
	for _, other := range part {
		if other == g || !w.arrives(g, other) {
			continue
		}
		if !g.inside.Answers(other.inside.ID()) {
			return fmt.Errorf("%s gets no answer from %s", g.Name, other.Name)
		}
		for _, r := range announced[other.Index] {
			if other.Site != g.Site && routes[r.Prefix] != other.Site {
				return fmt.Errorf("%s has no route to %v of %s", g.Name, r.Prefix, other.Name)
			}
		}
	}
	return nil
}

// difference names a record that two gateways do not agree about.
func (w *World) difference(a, b *Gateway) string {
	theirs := make(map[trust.GatewayID]*record.Record)
	for _, r := range b.inside.Records() {
		theirs[r.ID] = r
	}
	for _, r := range a.inside.Records() {
		other := theirs[r.ID]
		delete(theirs, r.ID)
		switch name := r.Chain.Certificate.Gateway; {
		case other == nil:
			return fmt.Sprintf("only the first has %s (%s)", name, r.ID.Short())
		case other.BodyHash != r.BodyHash:
			return fmt.Sprintf("%s is at %v and %v", name, r.Order(), other.Order())
		}
	}
	for _, id := range slices.SortedFunc(maps.Keys(theirs), func(a, b trust.GatewayID) int { return slices.Compare(a[:], b[:]) }) {
		return fmt.Sprintf("only the second has %s (%s)", theirs[id].Chain.Certificate.Gateway, id.Short())
	}
	return "none any more"
}

// Aware checks failure detection. It returns nil if every running gateway considers exactly those
// gateways alive that run and are connected with it, else an error that names a wrong view.
func (w *World) Aware() error {
	synctest.Wait()
	for _, g := range w.Running() {
		for _, other := range w.gateways {
			if other == g || other.lied || other.id == (trust.GatewayID{}) {
				continue
			}
			runs := other.mesh != nil && w.arrives(g, other)
			if answers := g.inside.Answers(other.id); answers != runs {
				return fmt.Errorf("%s considers %s alive: %v", g.Name, other.Name, answers)
			}
		}
	}
	return nil
}

// Rerouted checks failover. It returns an error that names a route which still leads to a stopped
// gateway although a running one announces its prefix, nil if there is none.
func (w *World) Rerouted() error {
	synctest.Wait()
	running := w.Running()
	standing := make(map[netip.Prefix]bool)
	dead := make(map[trust.GatewayID]*Gateway)
	for _, g := range w.gateways {
		if g.mesh == nil {
			dead[g.id] = g
			continue
		}
		for _, r := range g.mesh.Routes() {
			standing[r.Prefix] = true
		}
	}
	for _, g := range running {
		for _, r := range g.inside.Desired().Routes {
			if owner := dead[r.Peer]; owner != nil && standing[r.Prefix] {
				return fmt.Errorf("%s reaches %v through %s, which does not run", g.Name, r.Prefix, owner.Name)
			}
		}
	}
	return nil
}

// Active returns the gateway through which the first one reaches a prefix of
// another site, nil if it does not.
func (w *World) Active(p netip.Prefix) *Gateway {
	for _, r := range w.gateways[0].inside.Desired().Routes {
		for _, g := range w.gateways {
			if r.Prefix == p && g.id == r.Peer {
				return g
			}
		}
	}
	return nil
}
