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
	Prefixes []netip.Prefix // the prefixes that the gateway was granted

	world  *World
	host   *Host
	behind []NATOptions // the options of the NATs in front of the gateway, the outermost first
	nats   []*NAT       // the NAT for each entry of behind
	disk   *disk
	backup *overlay.MemStore // the disk as it was right after the first start
	second bool              // the gateway is the second of the two gateways of its site
	routes []overlay.Route   // the routes to announce; nil means all granted prefixes
	offset atomic.Int64      // the skew of the gateway's wall clock, in nanoseconds

	mesh     *overlay.Mesh   // nil while the gateway does not run
	inside   simhook.Inside  // the internal state of mesh
	run      *observedRun    // the current or the last run
	id       trust.GatewayID // the ID of the current or the last run; zero before the first start
	began    time.Time       // when mesh was started
	attacker *attacker       // nil while the gateway is honest
	lied     bool            // World.Lie was called for the gateway since its last start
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

// report calls event unless the run has crashed.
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

// Start starts the gateway with the state on its disk. It does nothing if the gateway runs.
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
			w.invariants.registerID(g, g.id)
		},
		Accepted: func(r *record.Record) { run.report(func() { w.invariants.checkAccepted(g, r) }) },
		Applied:  func(d engine.Desired) { run.report(func() { w.invariants.checkApplied(g, d) }) },
		GossipIn: func(peer trust.GatewayID, b []byte) [][]byte { return w.gossip.receive(w, peer, b) },
		Reachable: func(peer trust.GatewayID, alive bool) {
			run.report(func() { w.invariants.checkReachable(g, peer, alive) })
		},
	}
	w.addLargeHooks(hooks)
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

// Crash ends the gateway like a power failure. From this call on, its packets are dropped and its writes do not reach
// its disk.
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
	g.world.invariants.allowWithdrawals(g) // the new identity supersedes the old identity
	return g.world.enrol(g)
}

// SetRoutes changes what the gateway announces, also for later starts; nil
// means all that is granted.
func (g *Gateway) SetRoutes(routes []overlay.Route) error {
	g.routes = routes
	g.world.invariants.allowWithdrawals(g)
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

// compareViews returns an error unless the running gateways of each connected group have identical and complete views.
func (w *World) compareViews() error {
	for _, group := range w.connectedGroups() {
		if err := w.compareGroup(group); err != nil {
			return err
		}
	}
	return nil
}

// connectedGroups returns the running gateways, grouped by bidirectional reachability. Two gateways are also in one
// group if they are connected only through other gateways.
func (w *World) connectedGroups() [][]*Gateway {
	var groups [][]*Gateway
	seen := make(map[*Gateway]bool)
	running := w.Running()
	for _, g := range running {
		if seen[g] {
			continue
		}
		seen[g] = true
		group := []*Gateway{g}
		for i := 0; i < len(group); i++ { // breadth-first search: the group grows within the loop
			for _, other := range running {
				if !seen[other] && w.connected(group[i], other) {
					seen[other] = true
					group = append(group, other)
				}
			}
		}
		groups = append(groups, group)
	}
	return groups
}

// connected reports whether packets pass in both directions between two gateways.
func (w *World) connected(a, b *Gateway) bool {
	return w.network.Connected(a.host.addr, b.host.addr) && w.network.Connected(b.host.addr, a.host.addr)
}

// hasDirectPath reports whether two gateways can find a direct path.
func (w *World) hasDirectPath(a, b *Gateway) bool {
	return w.connected(a, b) && natsAllowDirectPath(a, b)
}

// hasPath reports whether two gateways can find a path to each other, either directly or through gateway 0 as a relay.
func (w *World) hasPath(a, b *Gateway) bool {
	if w.hasDirectPath(a, b) {
		return true
	}
	relay := w.gateways[0]
	canRelay := a != relay && b != relay && relay.mesh != nil
	return canRelay && w.hasDirectPath(a, relay) && w.hasDirectPath(relay, b)
}

// compareGroup checks that the gateways of one connected group hold the same records, have routes to each other, and
// agree about the owner of each prefix. It skips gateways that have lied. Records come first, because they are the
// cheapest to compare.
func (w *World) compareGroup(group []*Gateway) error {
	group = slices.DeleteFunc(slices.Clone(group), func(g *Gateway) bool { return g.lied })
	if len(group) == 0 {
		return nil
	}
	first := group[0]
	want := first.inside.Summary()
	for _, g := range group[1:] {
		if g.inside.Summary() != want {
			return fmt.Errorf("%s and %s hold different records: %s", first.Name, g.Name, w.difference(first, g))
		}
	}
	owners := make(map[netip.Prefix]trust.GatewayID)
	announced := make([][]overlay.Route, len(w.gateways))
	for _, g := range group {
		announced[g.Index] = g.mesh.Routes()
	}
	for _, g := range group {
		if err := w.checkComplete(g, group, announced); err != nil {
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

// checkComplete returns an error if g has a path to a gateway of the group, but gets no answer from that gateway or
// lacks a route to one of its prefixes. announced has the routes of each gateway, by index.
func (w *World) checkComplete(g *Gateway, group []*Gateway, announced [][]overlay.Route) error {
	routes := make(map[netip.Prefix]string)
	for _, r := range g.inside.Desired().Routes {
		routes[r.Prefix] = r.Site
	}
	for _, other := range group {
		if other == g || !w.hasPath(g, other) {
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
			shouldAnswer := other.mesh != nil && w.hasPath(g, other)
			if answers := g.inside.Answers(other.id); answers != shouldAnswer {
				return fmt.Errorf("%s considers %s alive: %v", g.Name, other.Name, answers)
			}
		}
	}
	return nil
}

// Rerouted checks failover. It returns an error if a route still leads to a stopped gateway although a running gateway
// announces the same prefix.
func (w *World) Rerouted() error {
	synctest.Wait()
	running := w.Running()
	announced := make(map[netip.Prefix]bool) // the prefixes of the running gateways
	dead := make(map[trust.GatewayID]*Gateway)
	for _, g := range w.gateways {
		if g.mesh == nil {
			dead[g.id] = g
			continue
		}
		for _, r := range g.mesh.Routes() {
			announced[r.Prefix] = true
		}
	}
	for _, g := range running {
		for _, r := range g.inside.Desired().Routes {
			if owner := dead[r.Peer]; owner != nil && announced[r.Prefix] {
				return fmt.Errorf("%s reaches %v through %s, which does not run", g.Name, r.Prefix, owner.Name)
			}
		}
	}
	return nil
}

// Active returns the gateway to which gateway 0 routes a prefix of another site, or nil if gateway 0 has no such route.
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
