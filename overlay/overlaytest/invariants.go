package overlaytest

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/datapath/memtun"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
)

// Fault is a violation of an invariant by a gateway.
type Fault struct {
	At      time.Duration // virtual time since the world was created
	Gateway string        // the violator
	Rule    string        // the violated invariant
	Text    string
}

// String is one line.
func (f Fault) String() string {
	return fmt.Sprintf("%v: %s: %s: %s", f.At.Round(time.Millisecond), f.Gateway, f.Rule, f.Text)
}

// The rules that hold all the time.
const (
	// RuleGrant says that a gateway installs a route to a peer only if the peer's grant covers the prefix.
	RuleGrant = "grant"
	// RuleOwner says that a gateway never routes one prefix to two peers.
	RuleOwner = "owner"
	// RuleOrder says that a gateway never accepts a record that is older than a record it has accepted from that peer.
	RuleOrder = "order"
	// RulePath says that a gateway never considers a peer down while the path to that peer works.
	RulePath = "path"
	// RuleRoute says that a gateway removes a route only when the site of the prefix withdraws it.
	RuleRoute = "route"
)

// settleTime is how long a path must have worked before a gateway violates RulePath by considering that path down. It
// covers a probe interval, its repetitions and timeouts (docs/dev/protocol.md, section 3), and a handshake.
const settleTime = 20 * time.Second

// maxFaults limits the number of recorded faults, because one fault tends to cause many more.
const maxFaults = 32

// invariants checks the rules for all gateways of a world. The World tells it which gateways run and when the network
// changes, and from that it derives which paths should work. The hooks of the gateways report, from many goroutines,
// what each gateway has decided. A decision that contradicts a rule is recorded as a Fault.
//
// The slices, except faults and ids, are indexed by Gateway.Index.
type invariants struct {
	world     *World
	suspended bool // see withoutEvaluation; only the goroutine that owns the World uses this field

	mu          sync.Mutex // guards all below
	faults      []Fault
	owners      map[trust.GatewayID]*Gateway       // the gateway of every ID that ever ran
	good        [][]bool                           // the direct path between two gateways should work
	since       [][]time.Time                      // since when a good path has worked without a disturbance
	up          []bool                             // the gateway runs
	orders      []map[trust.GatewayID]record.Order // the last record of each peer that the gateway has accepted since its start
	newest      []map[string]uint64                // the highest generation that the gateway has accepted, by peer name
	routes      [][]engine.Route                   // the routes that the gateway applied last
	mayWithdraw map[string]bool                    // the sites that have changed what they announce, or may do so
	taps        []*memtun.TUN                      // the gateway's in-memory interface
	malicious   []bool                             // the gateway has lied since its start
	ids         []trust.GatewayID                  // the keys of owners, in the order of their first start
}

func newInvariants(w *World) *invariants {
	n := w.options.Gateways
	inv := &invariants{
		world: w, up: make([]bool, n), good: make([][]bool, n), since: make([][]time.Time, n),
		orders: make([]map[trust.GatewayID]record.Order, n), newest: make([]map[string]uint64, n),
		routes: make([][]engine.Route, n), mayWithdraw: make(map[string]bool),
		owners: make(map[trust.GatewayID]*Gateway), malicious: make([]bool, n),
		taps: make([]*memtun.TUN, n),
	}
	for i := range n {
		inv.good[i], inv.since[i] = make([]bool, n), make([]time.Time, n)
	}
	return inv
}

func (inv *invariants) recordedFaults() []Fault {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	return slices.Clone(inv.faults)
}

// faultLocked records that g has violated a rule, unless g has lied or the list of faults is full.
func (inv *invariants) faultLocked(g *Gateway, rule, format string, args ...any) {
	if len(inv.faults) < maxFaults && !inv.malicious[g.Index] {
		inv.faults = append(inv.faults, Fault{
			At: time.Since(inv.world.founded), Gateway: g.Name, Rule: rule, Text: fmt.Sprintf(format, args...),
		})
	}
}

// registerID records the ID with which a gateway runs.
func (inv *invariants) registerID(g *Gateway, id trust.GatewayID) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if inv.owners[id] == nil {
		inv.ids = append(inv.ids, id)
	}
	inv.owners[id] = g
}

// randomID returns the ID of a gateway that runs or once ran. It returns false if no gateway has started yet.
func (inv *invariants) randomID(random *rand.Rand) (trust.GatewayID, bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	if len(inv.ids) == 0 {
		return trust.GatewayID{}, false
	}
	return inv.ids[random.IntN(len(inv.ids))], true
}

// markMalicious records that a gateway lies. The gateway's own violations are then ignored, and its site may withdraw
// routes.
func (inv *invariants) markMalicious(g *Gateway) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	inv.malicious[g.Index] = true
	inv.mayWithdraw[g.Site] = true
}

// started records that a gateway runs, forgets the records and routes of its previous run, and evaluates its paths.
func (inv *invariants) started(g *Gateway) {
	inv.mu.Lock()
	i := g.Index
	inv.orders[i] = make(map[trust.GatewayID]record.Order)
	inv.newest[i] = make(map[string]uint64)
	inv.routes[i] = nil
	inv.up[i] = true
	inv.malicious[i] = false
	inv.mu.Unlock()
	inv.resetPathUptimes(g)
	inv.evaluatePaths(inv.world.gateways[i : i+1])
}

// stopped records that a gateway does not run, and evaluates its paths.
func (inv *invariants) stopped(g *Gateway) {
	inv.mu.Lock()
	inv.up[g.Index] = false
	inv.mu.Unlock()
	inv.evaluatePaths(inv.world.gateways[g.Index : g.Index+1])
}

// allowWithdrawals records that the site of a gateway may withdraw routes. RuleRoute and RuleData then exempt that site.
func (inv *invariants) allowWithdrawals(g *Gateway) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	inv.mayWithdraw[g.Site] = true
}

// resetPathUptimes restarts the time for which each path of a gateway has worked.
func (inv *invariants) resetPathUptimes(g *Gateway) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	now := time.Now()
	for j := range inv.since {
		inv.since[g.Index][j], inv.since[j][g.Index] = now, now
	}
}

// maxGoodLoss is the highest loss in one direction at which a path must still work. At that loss, four probes in a row
// get lost once in a million times.
const maxGoodLoss = 0.02

// withoutEvaluation calls change, and skips every evaluation of paths until change returns.
func (inv *invariants) withoutEvaluation(change func()) {
	inv.suspended = true
	change()
	inv.suspended = false
}

// evaluateAllPaths evaluates the paths of all gateways after a change of the network.
func (inv *invariants) evaluateAllPaths() { inv.evaluatePaths(inv.world.gateways) }

// evaluatePaths decides for each path of the given gateways whether that path should work, and updates good and since.
// A path should work if both gateways run, their NATs allow a direct path, and both directions are usable.
func (inv *invariants) evaluatePaths(some []*Gateway) {
	if inv.suspended {
		return
	}
	now := time.Now()
	n := inv.world.network
	inv.mu.Lock()
	defer inv.mu.Unlock()
	for _, a := range some {
		i, others := a.Index, inv.world.gateways
		if len(some) == len(others) {
			others = others[:i] // visits each pair only once
		}
		for j, b := range others {
			if j == i {
				continue
			}
			bothRun := inv.up[i] && inv.up[j]
			good := bothRun && natsAllowDirectPath(a, b) && n.usable(a.host.addr, b.host.addr) && n.usable(b.host.addr, a.host.addr)
			if !good || !inv.good[i][j] { // the path is broken, or has just begun to work
				inv.since[i][j], inv.since[j][i] = now, now
			}
			inv.good[i][j], inv.good[j][i] = good, good
		}
	}
}

// usable reports whether a direction between two hosts is good enough to demand a working path. The direction must be
// connected, lose at most maxGoodLoss, and have no rate limit. A link of SetDistances takes precedence over a Link.
func (n *Network) usable(from, to netip.Addr) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	l := n.linkLocked(from, to)
	if _, plain := n.distances.delayOnly[n.hosts[from].directionKey(n.hosts[to])]; plain {
		l = Link{} // no loss and no rate limit
	} else if p := n.distances.paths[pair{from, to}]; p != nil {
		// Loss in bursts counts as more loss, by the mean length of a burst. The rate is converted from bits to bytes.
		l = Link{Loss: p.Link.Loss * max(1, p.Link.Burst), Rate: int(p.Link.Rate / 8)}
	}
	return n.connectedLocked(from, to) && l.Loss <= maxGoodLoss && l.Rate == 0
}

// checkReachable checks RulePath. The hook calls it when g starts or stops to consider a peer alive.
func (inv *invariants) checkReachable(g *Gateway, peer trust.GatewayID, alive bool) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	other := inv.owners[peer]
	if alive || other == nil {
		return
	}
	i, j := g.Index, other.Index
	if works := time.Since(inv.since[i][j]); inv.good[i][j] && works > settleTime {
		inv.faultLocked(g, RulePath, "%s is considered down although the path has worked for %v", other.Name, works)
	}
}

// checkAccepted checks RuleOrder. The hook calls it when g accepts r as the current record of a peer.
//
// Records are ordered by the generation of their certificate, and then by their sequence number. A peer that enrols again
// keeps its name but gets a new ID. So the order is checked for each ID, and the generation also for each name.
func (inv *invariants) checkAccepted(g *Gateway, r *record.Record) {
	inv.mu.Lock()
	defer inv.mu.Unlock()
	orders, newest := inv.orders[g.Index], inv.newest[g.Index]
	name := r.Chain.Certificate.Gateway
	if last, known := orders[r.ID]; known && r.Order().Compare(last) < 0 {
		inv.faultLocked(g, RuleOrder, "record %v of %s after %v", r.Order(), name, last)
	}
	orders[r.ID] = r.Order()
	if last := newest[name]; r.Order().Generation < last {
		inv.faultLocked(g, RuleOrder, "generation %d of %s after %d", r.Order().Generation, name, last)
	}
	newest[name] = max(newest[name], r.Order().Generation)
}

// prefixMaps holds scratch maps for checkApplied, so that a call need not allocate a map.
var prefixMaps = sync.Pool{New: func() any { return make(map[netip.Prefix]int) }}

// checkApplied checks RuleGrant, RuleOwner and RuleRoute. The hook calls it when g has applied d, which has all WireGuard
// peers and routes of g.
func (inv *invariants) checkApplied(g *Gateway, d engine.Desired) {
	scratch := prefixMaps.Get().(map[netip.Prefix]int)
	defer prefixMaps.Put(scratch)
	shared := sharedPrefixes(d.Peers, scratch)
	clear(scratch)
	installed := scratch // the number of routes for each prefix
	inv.mu.Lock()
	defer inv.mu.Unlock()
	for _, r := range d.Routes {
		owner := inv.owners[r.Peer]
		coversRoute := func(p netip.Prefix) bool { return p.Bits() <= r.Prefix.Bits() && p.Contains(r.Prefix.Addr()) }
		switch {
		case owner == nil:
			inv.faultLocked(g, RuleGrant, "%v is installed for an unknown gateway", r.Prefix)
		case !slices.ContainsFunc(owner.Prefixes, coversRoute):
			inv.faultLocked(g, RuleGrant, "%v is installed for %s, which was granted %v", r.Prefix, owner.Name, owner.Prefixes)
		}
		installed[r.Prefix]++
		if installed[r.Prefix] > 1 {
			inv.faultLocked(g, RuleOwner, "%v is installed twice", r.Prefix)
		}
	}
	for _, text := range shared {
		inv.faultLocked(g, RuleOwner, "%s", text)
	}
	// Each previous route must still be installed, unless its site may have withdrawn it.
	for _, r := range inv.routes[g.Index] {
		if installed[r.Prefix] == 0 && !inv.mayWithdraw[r.Site] {
			inv.faultLocked(g, RuleRoute, "%v of %s is gone, though it was not withdrawn", r.Prefix, r.Site)
		}
	}
	inv.routes[g.Index] = d.Routes
}

// sharedPrefixes returns a message for each prefix that is in the allowed IPs of two peers. It overwrites the scratch
// map owner with the index of each prefix's peer.
func sharedPrefixes(peers []engine.Peer, owner map[netip.Prefix]int) (faults []string) {
	clear(owner)
	for i, p := range peers {
		for _, a := range p.Allowed {
			if other, taken := owner[a]; taken {
				faults = append(faults, fmt.Sprintf("%v is allowed for %s and %s", a, peers[other].Name, p.Name))
			}
			owner[a] = i
		}
	}
	return faults
}
