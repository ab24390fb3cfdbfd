// Package reconcile is the control loop of a gateway. It computes the desired peers, routes and ACL from the records
// and the peers' liveness (package engine), and applies them to the WireGuard device and to the host.
//
// One run of the loop is called a pass. A pass collects its inputs (inputs.go), builds the model of this gateway's site
// (site.go), and configures the device and then the host (apply.go). Events trigger passes, and pace.go limits their
// rate. Other components read the result of the last pass through the methods in lookup.go.
//
// # Terms
//
//	steady         alive and out of hold-down, the time for which a gateway that has returned is not preferred yet
//	attachment     the interface of the tunnel to attached peers
package reconcile

import (
	"cmp"
	"context"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/host/hostnet"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

const (
	// resync is the interval of passes without an event. Such passes repair what other processes have changed on the host.
	resync = 30 * time.Second
	// firstRetry is half of the pause after the first failed pass. Each failed pass doubles the pause, up to resync.
	firstRetry = 250 * time.Millisecond
	// firstTries is how often ApplyFirst tries. Interfaces come and go while containers start beside the gateway.
	firstTries = 3
)

// Prober is the part of path.Prober that selects the peers with fast failure detection.
type Prober interface {
	Watch([]trust.GatewayID)          // selects the peers that always have fast failure detection
	WatchWhileBusy([]trust.GatewayID) // selects the peers that have it while this gateway sends them traffic
}

// Listener connects a Reconciler to the components above it. overlay/core/wiring.go implements it.
type Listener interface {
	// Path returns the prober's path to a peer, with the MTU that an impairment may have lowered.
	Path(trust.GatewayID) (path.Path, bool)
	// Applied reports the state that the device has from now on.
	Applied(engine.Desired)
}

// Config has the dependencies and settings of a Reconciler.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Activity    *loop.Activity
	Registry    Registry
	Revocations record.Revocations
	Policies    Policies
	Peers       *peers.Table
	Prober      Prober
	Host        router.Host
	LANs        *router.LANs
	Device      wgdev.Device
	Discovery   *discovery.Service
	Publisher   *announce.Publisher
	Listener    Listener
	Observer    policy.Observer // receives the hits of the ACL's rules; may be nil

	// PeerRequestedSession reports whether a new peer has asked for the session, and therefore has the first packet to send. Nil means never.
	PeerRequestedSession func(trust.GatewayID) bool
	// Exports reports whether the site is to learn the routes of the mesh from this gateway. Nil means never.
	Exports func() bool

	Map              meshtypes.PrefixMap
	Redistribute     bool           // a routing daemon redistributes the attached prefixes too
	AttachedPrefixes []netip.Prefix // the initial value of SetAttachedPrefixes
	SNAT             []netip.Prefix // the initial value of SetSNAT
	OfferExit        bool           // overlay.Config.OfferExit
	ExitNodes        []string       // overlay.Config.ExitNode and ExitFallbacks
	ExitNetworks     []netip.Prefix // overlay.Config.ExitNetworks

	Accept        []meshtypes.Import // the initial value of SetImports
	Strict        bool               // overlay.Config.Strict
	ResolverFiles []string           // in the format of resolv.conf(5)

	MTU     int
	Learn   bool // the gateway announces the routes that routing daemons have learned
	Adopted bool // router.Datapath.Adopted: Device has the sessions of the last run

	// Debounce replaces all pauses between passes in a simulation, so that an unrelated event cannot shift a pass. Zero: none.
	Debounce time.Duration
}

// Reconciler is the only component that changes the peers and routes of the device. Safe for concurrent use.
type Reconciler struct {
	cfg     Config
	dirty   loop.Trigger // fires when a pass is needed
	pace    *pace
	started time.Time
	adopted adoptedSessions
	applied atomic.Pointer[applied]    // the state that the device has; never nil
	site    atomic.Pointer[site.Model] // the result of Site; never nil

	unreachable atomic.Pointer[[]meshtypes.UnreachableStatus] // the result of Unreachable
	unpublished atomic.Bool                                   // the policy has changed, so the next pass ends by triggering the publisher
	inside      atomic.Pointer[policy.Filter]                 // the ACL for the connections that stay within the site; Unfiltered reads it
	hostTunnels atomic.Pointer[policy.HostTunnels]            // as of the last pass; nil before the first

	protected protectedPrefixes

	// AwaitCertificates reads these fields.
	attachmentsSet     atomic.Uint64 // counts the calls of SetAttachments
	attachmentsApplied atomic.Uint64 // the value of attachmentsSet whose rules the host has
	namesCertificates  atomic.Bool   // the rules of the host may name a certificate of this site

	switching     sync.RWMutex // held for writing while the device has a newer state than the field applied
	updatingStack sync.Mutex   // held by UpdateStack

	// Used by apply only.
	announcements announcementCache
	drains        drains
	filter        policy.Filter  // the ACL that restrictFirst has last accepted
	announced     []netip.Prefix // the announced prefixes that belong to filter

	mu               sync.Mutex // guards all below; nothing is called under it
	lan              []hostnet.LANRoute
	attachments      []site.Attachment
	attachedPrefixes []netip.Prefix
	snat             []netip.Prefix
	accept           []meshtypes.Import
	nextPass         chan struct{} // the channel that NextPass returns; nil while no caller waits
}

// New returns a Reconciler that has applied nothing yet.
func New(cfg Config) *Reconciler {
	c := &Reconciler{cfg: cfg, dirty: loop.NewTrigger(), pace: newPace(), started: time.Now(), accept: slices.Clone(cfg.Accept)}
	c.attachedPrefixes = slices.Clone(cfg.AttachedPrefixes)
	c.snat = slices.Clone(cfg.SNAT)
	c.applied.Store(new(applied))
	c.site.Store(new(site.Model))
	if cfg.Adopted {
		c.adopted = adoptSessions(cfg.Device.Stats())
	}
	return c
}

// Trigger schedules a pass. A missed event only delays its effect until the next resync.
func (c *Reconciler) Trigger() { c.dirty.Fire() }

// NextPass schedules a pass with the current settings, and returns a channel that is closed when that pass has ended.
func (c *Reconciler) NextPass() <-chan struct{} {
	defer c.Expedite()
	defer c.Trigger()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.nextPass == nil {
		c.nextPass = make(chan struct{})
	}
	return c.nextPass
}

// ApplyFirst applies the first state. Call it before Run.
func (c *Reconciler) ApplyFirst(ctx context.Context) error {
	for try := 1; ; try++ {
		err := c.apply(ctx)
		if err == nil || try == firstTries || ctx.Err() != nil {
			return err
		}
		c.cfg.Report.Log.Debug("first state not applied, trying again", "err", err)
		loop.Sleep(ctx, loop.Debounce)
	}
}

// Run applies the desired state after each Trigger and at every resync, until ctx ends.
func (c *Reconciler) Run(ctx context.Context) error {
	timeout := resync // the longest wait for an event before the next pass
	lastFailure := "" // the error of the last pass; empty after a success
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-c.dirty:
		case <-c.pace.later: // TriggerLater only shortens the wait
			if c.pace.deferred.Load() {
				timeout = min(timeout, deferral(c.cfg.Registry.Len()))
			}
			continue
		case <-time.After(c.cfg.LANs.UntilNextTimer(time.Now(), timeout)):
		}
		if !loop.Sleep(ctx, cmp.Or(c.cfg.Debounce, loop.Debounce)) {
			return nil
		}
		c.dirty.Clear()
		c.pace.deferred.Store(false)
		failure, began := "", time.Now()
		if err := c.apply(ctx); err != nil && ctx.Err() == nil {
			failure = err.Error()
			if failure != lastFailure {
				c.cfg.Report.Log.Error("desired state not wholly applied", "err", err)
			}
			if lastFailure == "" {
				timeout = firstRetry
			}
			timeout = min(2*timeout, resync)
		} else {
			timeout = c.untilResync()
		}
		c.cfg.Report.Warn(check.Apply, failure)
		lastFailure = failure
		if c.cfg.Debounce == 0 {
			c.pace.wait(ctx, c.cfg.Registry.Len(), c.cfg.Activity.Slack(), time.Since(began))
		}
	}
}

// untilResync returns the time until the next pass without an event. An idle gateway waits for the longer loop.Upkeep,
// and so does any gateway of a large mesh.
func (c *Reconciler) untilResync() time.Duration {
	if _, idle := c.cfg.Activity.Idle(); idle {
		return loop.Aligned(loop.Upkeep)
	}
	return loop.Aligned(max(resync, c.cfg.Activity.IdlePause()))
}
