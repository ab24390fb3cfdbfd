// Package uplink implements multi-WAN failover for the gateway's own packets.
//
// A host with several uplinks uses the preferred one even if that loses every packet while its link stays up. So a
// peer that does not answer is tried through the other uplinks, by a route for the gateway's packets to that peer's
// address. No other traffic of the host moves. The package also reports the faults of the uplinks (report.go).
package uplink

import (
	"context"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"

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
	// minHold is how long a working backup stays until the preferred uplink is tried again. It doubles each time, up
	// to maxHold, because a failed attempt costs a second of traffic.
	minHold = 10 * time.Minute
	maxHold = 24 * time.Hour
	// failbackTrial is the duration of that attempt. The peer is probed at once.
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
	Report    *telemetry.Reporter
	Activity  *loop.Activity
	Registry  *peers.Registry
	Peers     *peers.Table
	Prober    Prober
	Host      router.Host
	Discovery *discovery.Service

	KeepHost bool // only warn of unreachable peers
}

// Failover selects the uplink for each peer address. Only Trigger may be called while Run runs.
type Failover struct {
	cfg      Config
	peerDown loop.Trigger

	choices   map[netip.Addr]*choice
	applied   map[netip.Addr]hostnet.BypassRoute
	multiPath map[trust.GatewayID]bool      // the peers with several uplinks, and whether they answered at the last check
	silent    map[trust.GatewayID]time.Time // since when a peer that was never reached is known
	history   history
}

// choice is the uplink selection for one address.
type choice struct {
	via   *hostnet.BypassRoute // nil: the host's preferred uplink
	works bool
	next  int       // the index of the uplink to try next
	tries int       // since an uplink last worked
	until time.Time // the end of the trial or of the hold
	hold  time.Duration
}

// destination has the peers at one address. There are several behind one NAT.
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
		if len(f.multiPath) == 0 { // there is nothing to fail over to
			pause, resumed = f.cfg.Activity.Extend(loop.Coarse(f.cfg.Registry.Scale(pause)))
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

// confirm probes the peers that have another uplink and stopped answering since the last check.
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

// check selects and applies the uplink for every peer.
func (f *Failover) check(now time.Time) {
	alive := f.cfg.Peers.All()
	f.warnUnreached(alive, now)
	facts := f.cfg.Host.Facts()
	f.cfg.Report.Set(checkBackup, f.history.observe(facts)...)
	f.cfg.Report.Set(router.CheckUplink+"/peers", f.history.faults(facts, f.contacts(alive), facts.Neighbours)...)
	if f.cfg.KeepHost {
		return
	}
	onBackup := make(map[backupUse][]string)
	known, multiPath := make(map[netip.Addr]bool), make(map[trust.GatewayID]bool)
	for addr, to := range f.destinations(alive) {
		if uplinks := facts.BypassTo(cidr.Host(addr)); len(uplinks) > 1 && !facts.Alone(addr) {
			known[addr] = true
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
	}
	for id := range f.multiPath {
		if _, still := multiPath[id]; !still {
			f.cfg.Prober.SetBackupUplink(id, false)
		}
	}
	f.multiPath = multiPath
	maps.DeleteFunc(f.choices, func(a netip.Addr, _ *choice) bool { return !known[a] })
	f.apply()
	f.cfg.Report.Set(checkBackup+"/peers", backupsInUse(onBackup)...)
}

// contacts returns the addresses of the peers, in a stable order.
func (f *Failover) contacts(peersAlive map[trust.GatewayID]bool) (all []contact) {
	if !slices.Contains(slices.Collect(maps.Values(peersAlive)), false) {
		return nil
	}
	for _, id := range slices.SortedFunc(maps.Keys(peersAlive), trust.GatewayID.Compare) {
		r, known := f.cfg.Registry.Get(id)
		if !known || (!peersAlive[id] && f.cfg.Registry.Intermittent(r)) {
			continue
		}
		c := contact{alive: peersAlive[id], validated: f.validatedAddr(id)}
		for _, e := range r.Endpoints {
			if a := e.Addr().Unmap(); !a.IsPrivate() && !f.cfg.Discovery.InsideMesh(a) { // warnUnreached has the others
				c.announced = append(c.announced, a)
			}
		}
		all = append(all, c)
	}
	return all
}

// destinations returns the last validated address of each peer, or all its announced ones if it has none.
func (f *Failover) destinations(peersAlive map[trust.GatewayID]bool) map[netip.Addr]*destination {
	out := make(map[netip.Addr]*destination)
	add := func(a netip.Addr, id trust.GatewayID, alive bool) {
		if out[a] == nil {
			out[a] = new(destination)
		}
		if d := out[a]; !slices.Contains(d.gateways, id) {
			d.gateways, d.alive = append(d.gateways, id), d.alive || alive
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

func (f *Failover) validatedAddr(id trust.GatewayID) netip.Addr {
	validated, _, _ := f.cfg.Peers.EndpointsOf(id)
	return validated.Addr().Unmap()
}

// choose advances the selection for one address. uplinks[0] is the one that the host prefers.
func (f *Failover) choose(addr netip.Addr, to *destination, uplinks []hostnet.BypassRoute, now time.Time) {
	c := f.choices[addr]
	if c != nil && c.via != nil {
		n := slices.Index(uplinks, *c.via)
		switch {
		case n < 0 && to.alive: // the backup is gone and not needed
			delete(f.choices, addr)
			return
		case n < 0, c.works && !to.alive: // try the next one at once
			c.next, c.tries, c.until = max(n, 0)+1, 0, now
		}
	}
	switch {
	case to.alive && c == nil:
	case to.alive && c.via == nil:
		delete(f.choices, addr)
	case to.alive && !c.works:
		c.works, c.hold = true, min(max(minHold, 2*c.hold), maxHold)
		c.until = now.Add(c.hold)
		f.cfg.Report.Log.Warn("gateway answers through another uplink only", "peer", f.names(to), "endpoint", addr, "through", c.via.String(), "not through", uplinks[0].String())
	case to.alive && now.Before(c.until):
	case to.alive:
		f.failBack(to, c, now)
	case c != nil && now.Before(c.until):
		f.probe(to)
	default:
		if c == nil {
			c = &choice{next: 1}
			f.choices[addr] = c
		}
		n := c.next % len(uplinks)
		c.works, c.via = false, nil
		if n > 0 {
			c.via = &uplinks[n]
		}
		c.next, c.tries = n+1, c.tries+1
		c.until = now.Add(min(minTrial<<min(c.tries/len(uplinks), 8), maxTrial))
		f.probe(to)
	}
}

func (f *Failover) probe(to *destination) {
	for _, id := range to.gateways {
		f.cfg.Prober.ProbeUnreachable(id)
	}
}

// failBack tries the preferred uplink, and returns to the backup if no peer answers there.
func (f *Failover) failBack(to *destination, c *choice, now time.Time) {
	backup := c.via
	c.via = nil
	f.apply()
	for _, id := range to.gateways {
		f.cfg.Prober.Revalidate(id)
	}
	<-time.After(failbackTrial)
	if slices.ContainsFunc(to.gateways, f.cfg.Peers.Alive) {
		return
	}
	c.via, c.works, c.until = backup, false, now.Add(minTrial)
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
		f.cfg.Discovery.UpdateBypass(context.Background()) // Host.Close ends it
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
