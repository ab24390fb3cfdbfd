// Package uplink implements multi-WAN failover for the gateway's own packets.
//
// A host with several uplinks uses the preferred uplink even if that uplink loses every packet while its link stays up.
// So the gateway tries to reach a peer that does not answer through the other uplinks, with a route for only its own
// packets to that peer's address. No other traffic of the host moves. The package also reports the faults of the
// uplinks (report.go), and why a peer was never reached (diagnose.go).
//
// Such a route is called a bypass route, because it keeps the gateway's own packets out of the overlay. A peer is silent
// while it answers no probe. An endpoint of a peer is validated once the peer has answered a probe there.
// The facts are a snapshot of the host's interfaces and routes.
package uplink

import (
	"context"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

const (
	// checkInterval is the mean interval of liveness checks.
	checkInterval = 2 * time.Second
	// A peer that stopped answering is probed confirmProbes more times before a failover, because the other uplink may
	// be metered. With the half second of detection, an outage of one second moves nothing.
	confirmProbes = 3
	confirmPause  = 250 * time.Millisecond
	// minTrial is how long an uplink is tried: the time to install the route, and three probes a second apart. It
	// doubles after each round over all uplinks, up to maxTrial.
	minTrial = 4 * time.Second
	maxTrial = 10 * time.Minute
	// minHold is how long a working backup stays in use until the preferred uplink is tried again. The time doubles after
	// each failed attempt, up to maxHold, because such an attempt costs a second of traffic.
	minHold = 10 * time.Minute
	maxHold = 24 * time.Hour
	// failbackTrial is how long the preferred uplink is tried in such an attempt. The peer is probed at once.
	failbackTrial = time.Second
)

// Prober is the part of path.Prober that a Failover controls.
type Prober interface {
	ProbeUnreachable(trust.GatewayID)      // probes all candidates
	Revalidate(trust.GatewayID)            // probes at once; the path is down unless the peer answers
	SetBackupUplink(trust.GatewayID, bool) // fast failure detection while the peer is sent packets
}

// Config has the dependencies and settings of a Failover.
type Config struct {
	// Neighbours reads the ARP and NDP caches.
	Neighbours func(hostnet.Facts) ([]hostnet.Neighbour, error)

	Report    *telemetry.Reporter
	Activity  *loop.Activity
	Registry  Registry
	Peers     *peers.Table
	Prober    Prober
	Host      router.Host
	Discovery *discovery.Service
}

// Failover selects the uplink for each peer address. Only Trigger may be called while Run runs.
type Failover struct {
	cfg      Config
	peerDown loop.Trigger

	choices   map[netip.Addr]*choice             // only for the addresses that have stopped answering through the preferred uplink
	applied   map[netip.Addr]hostnet.BypassRoute // the routes that the host was last given
	multiPath map[trust.GatewayID]bool           // the peers to which several uplinks lead; true if the peer answered at the last check
	silent    map[trust.GatewayID]time.Time      // since when each peer that was never reached is known
	history   history
}

// choice is the uplink selection for one address. While no peer at the address answers, the uplinks get a trial in turn.
// A backup uplink through which a peer answers stays in use for the time hold. Then the preferred uplink is tried again.
type choice struct {
	via   *hostnet.BypassRoute // the uplink in use; nil means the host's preferred uplink
	works bool                 // a peer has answered through the backup, so its trial has ended and the hold has begun
	next  int                  // the index of the uplink to try next
	tries int                  // the trials since an uplink last worked
	until time.Time            // the end of the trial or of the hold
	hold  time.Duration        // the duration of the last hold
}

// destination has the peers at one address. Several peers share an address if they are behind one NAT.
type destination struct {
	gateways []trust.GatewayID
	alive    bool // one of them answers
}

// New returns a Failover.
func New(cfg Config) *Failover {
	return &Failover{cfg: cfg, peerDown: loop.NewTrigger(), choices: make(map[netip.Addr]*choice), silent: make(map[trust.GatewayID]time.Time)}
}

// Trigger starts a check at once, because a peer stopped answering.
func (f *Failover) Trigger() { f.peerDown.Fire() }

// Run checks the peers until ctx ends. It returns at once unless the host is managed.
func (f *Failover) Run(ctx context.Context) error {
	if !f.cfg.Host.Managed() {
		return nil
	}
	for {
		pause := checkInterval/2 + rand.N(checkInterval)
		var resumed <-chan struct{}
		if len(f.multiPath) == 0 { // there is nothing to fail over to, so a large mesh or an idle gateway checks less often
			pause, resumed = f.cfg.Activity.Extend(f.cfg.Activity.Poll(pause))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		case <-resumed:
		case <-f.peerDown:
		}
		f.confirm(ctx)
		f.check(time.Now())
	}
}

// confirm probes the peers that have another uplink and have stopped answering since the last check, up to confirmProbes
// times. A peer that answers again in that time causes no failover.
func (f *Failover) confirm(ctx context.Context) {
	for range confirmProbes {
		down := false
		for id, answered := range f.multiPath {
			if answered && !f.cfg.Peers.Alive(id) {
				down = true
				f.cfg.Prober.ProbeUnreachable(id)
			}
		}
		if !down {
			return
		}
		loop.Sleep(ctx, confirmPause)
	}
}

// check updates the findings about the uplinks. It also selects and applies the uplink for every peer.
func (f *Failover) check(now time.Time) {
	alive := f.cfg.Peers.All()
	f.warnUnreached(alive, now)
	facts := f.cfg.Host.Facts()
	f.cfg.Report.Set(check.BackupUplink, f.history.observe(facts)...)
	neighbours := func() ([]hostnet.Neighbour, error) { return f.cfg.Neighbours(facts) }
	f.cfg.Report.Scope("peers").Set(check.UplinkDown, f.history.faults(facts, f.contacts(alive), neighbours)...)
	f.selectUplinks(alive, facts, now)
}

// selectUplinks advances the choice for each peer address to which several uplinks lead, installs the routes, and reports the
// backup uplinks in use. alive says for each peer whether it answers.
func (f *Failover) selectUplinks(alive map[trust.GatewayID]bool, facts hostnet.Facts, now time.Time) {
	onBackup := make(map[backupUse][]string)
	hasChoice := make(map[netip.Addr]bool)
	multiPath := make(map[trust.GatewayID]bool)
	for addr, to := range f.destinations(alive) {
		uplinks := facts.BypassTo(cidr.Host(addr)) // the possible routes to the address, the preferred route first
		// There is no choice with a single uplink, or for an address that is directly connected or has a host route.
		if len(uplinks) <= 1 || facts.IsConnectedOrHostRouted(addr) {
			continue
		}
		hasChoice[addr] = true
		f.choose(addr, to, uplinks, now)
		if c := f.choices[addr]; c != nil && c.via != nil && to.alive {
			use := backupUse{backup: c.via.String(), preferred: uplinks[0].String()}
			onBackup[use] = append(onBackup[use], f.names(to))
		}
		for _, id := range to.gateways {
			multiPath[id] = alive[id]
			f.cfg.Prober.SetBackupUplink(id, true)
		}
	}
	for id := range f.multiPath {
		if _, still := multiPath[id]; !still {
			f.cfg.Prober.SetBackupUplink(id, false)
		}
	}
	f.multiPath = multiPath
	maps.DeleteFunc(f.choices, func(a netip.Addr, _ *choice) bool { return !hasChoice[a] })
	f.apply()
	f.cfg.Report.Scope("peers").Set(check.BackupUplink, backupsInUse(onBackup)...)
}

// contacts returns the addresses of the peers in a stable order, or nothing if all peers answer. It leaves out the silent
// peers that may be down without a fault, such as laptops.
func (f *Failover) contacts(peersAlive map[trust.GatewayID]bool) (all []contact) {
	anySilent := slices.Contains(slices.Collect(maps.Values(peersAlive)), false)
	if !anySilent {
		return nil
	}
	for _, id := range slices.SortedFunc(maps.Keys(peersAlive), trust.GatewayID.Compare) {
		r, known := f.cfg.Registry.Get(id)
		if !known {
			continue
		}
		if !peersAlive[id] && f.cfg.Registry.Intermittent(r) {
			continue
		}
		c := contact{alive: peersAlive[id], validated: f.validatedAddr(id)}
		for _, e := range r.Endpoints {
			if a := e.Addr().Unmap(); !a.IsPrivate() && !f.cfg.Discovery.InsideMesh(a) { // warnUnreached covers the other endpoints
				c.announced = append(c.announced, a)
			}
		}
		all = append(all, c)
	}
	return all
}

// destinations groups the peers by their last validated address. A silent peer without such an address is listed under
// each of its announced addresses.
func (f *Failover) destinations(peersAlive map[trust.GatewayID]bool) map[netip.Addr]*destination {
	out := make(map[netip.Addr]*destination)
	add := func(a netip.Addr, id trust.GatewayID, alive bool) {
		if out[a] == nil {
			out[a] = new(destination)
		}
		if d := out[a]; !slices.Contains(d.gateways, id) {
			d.gateways = append(d.gateways, id)
			d.alive = d.alive || alive
		}
	}
	for id, alive := range peersAlive {
		if a := f.validatedAddr(id); a.IsValid() {
			add(a, id, alive)
		} else if r, ok := f.cfg.Registry.Get(id); ok && !alive {
			for _, e := range r.Endpoints {
				add(e.Addr().Unmap(), id, false)
			}
		}
	}
	return out
}

// validatedAddr returns the address of a peer's last validated endpoint, or the zero value.
func (f *Failover) validatedAddr(id trust.GatewayID) netip.Addr {
	validated, _, _ := f.cfg.Peers.EndpointsOf(id)
	return validated.Addr().Unmap()
}

// choose advances the selection for one address. uplinks[0] is the uplink that the host prefers.
func (f *Failover) choose(addr netip.Addr, to *destination, uplinks []hostnet.BypassRoute, now time.Time) {
	c := f.choices[addr]
	// First handle a backup in use that has lost its route, or through which the peers have stopped answering.
	if c != nil && c.via != nil {
		n := slices.Index(uplinks, *c.via)
		backupIsGone := n < 0
		backupHasFailed := c.works && !to.alive
		switch {
		case backupIsGone && to.alive: // the backup is not needed
			delete(f.choices, addr)
			return
		case backupIsGone, backupHasFailed: // try the next uplink at once
			c.next = max(n, 0) + 1
			c.tries = 0
			c.until = now
		}
	}
	switch {
	case to.alive && c == nil: // the preferred uplink works
	case to.alive && c.via == nil: // the preferred uplink works again
		delete(f.choices, addr)
	case to.alive && !c.works: // the trial of a backup has succeeded
		c.works = true
		c.hold = min(max(minHold, 2*c.hold), maxHold)
		c.until = now.Add(c.hold)
		f.cfg.Report.Log.Warn("gateway answers through another uplink only",
			"peer", f.names(to), "endpoint", addr, "through", c.via.String(), "not through", uplinks[0].String())
	case to.alive && now.Before(c.until): // the hold goes on
	case to.alive: // the hold has ended
		f.failBack(to, c, now)
	case c != nil && now.Before(c.until): // the trial goes on
		f.probe(to)
	default: // the preferred uplink has just failed, or a trial has ended without an answer
		if c == nil {
			c = &choice{next: 1} // begin with the first backup
			f.choices[addr] = c
		}
		c.beginTrial(uplinks, now)
		f.probe(to)
	}
}

// beginTrial switches to the next uplink. The duration of a trial doubles after each round over all uplinks.
func (c *choice) beginTrial(uplinks []hostnet.BypassRoute, now time.Time) {
	const maxDoublings = 8 // enough to exceed maxTrial
	n := c.next % len(uplinks)
	c.works = false
	c.via = nil
	if n > 0 { // uplinks[0] is the preferred uplink, which needs no route of ours
		c.via = &uplinks[n]
	}
	c.next = n + 1
	c.tries++
	rounds := c.tries / len(uplinks)
	c.until = now.Add(min(minTrial<<min(rounds, maxDoublings), maxTrial))
}

func (f *Failover) probe(to *destination) {
	for _, id := range to.gateways {
		f.cfg.Prober.ProbeUnreachable(id)
	}
}

// failBack tries the preferred uplink, and blocks for failbackTrial. If no peer answers there, the backup gets a new trial.
func (f *Failover) failBack(to *destination, c *choice, now time.Time) {
	backup := c.via
	c.via = nil
	f.apply()
	for _, id := range to.gateways {
		f.cfg.Prober.Revalidate(id)
	}
	<-time.After(failbackTrial)
	if slices.ContainsFunc(to.gateways, f.cfg.Peers.Alive) { // the preferred uplink works; the next check deletes the choice
		return
	}
	c.via = backup
	c.works = false
	c.until = now.Add(minTrial)
	f.probe(to)
}

// apply installs the routes of the current choices.
func (f *Failover) apply() {
	want := make(map[netip.Addr]hostnet.BypassRoute)
	for addr, c := range f.choices {
		if c.via != nil {
			want[addr] = *c.via
		}
	}
	if !maps.Equal(f.applied, want) {
		f.applied = want
		f.cfg.Host.SetUplinks(want)
		f.cfg.Discovery.UpdateBypass(context.Background()) // Host.Close ends the call
	}
}

func (f *Failover) names(to *destination) string {
	var names []string
	for _, id := range to.gateways {
		names = append(names, f.cfg.Registry.NameOf(id))
	}
	slices.Sort(names)
	return strings.Join(names, ", ")
}
