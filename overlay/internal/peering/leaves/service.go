// Package leaves connects leaves: members that take no part in gossip, and have sessions only with the members that
// they use (docs/leaves.md; docs/dev/protocol.md, section 9). It runs on every member.
//
// A leaf attaches to two home gateways, which tell it of revocations and of members that call it (home.go). The
// gateways that serve leaves replicate a directory of their records (serve.go). A member looks a leaf up there, and both
// then open a session (lookup.go). Within a session a leaf is a peer like any other (session.go).
package leaves

import (
	"context"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/replicate"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Prober is the part of path.Prober that this package uses.
type Prober interface {
	Path(trust.GatewayID) (path.Path, bool)
	ProbeAll(trust.GatewayID)
	ProbeCurrent(trust.GatewayID)
}

// Publisher is the part of announce.Publisher that this package uses.
type Publisher interface {
	Own() *record.Record
	Trigger()
	PublishIfChanged() error
}

// Introducer is the part of introduce.Introducer that contacts a gateway which does not know this leaf.
type Introducer interface {
	Reach(context.Context, *record.Record)
}

// Listener connects a Service to the components above it. overlay/wiring.go implements it.
type Listener interface {
	// SendGossip sends a packet of package gossip to a peer.
	SendGossip(trust.GatewayID, []byte) error
	// Remotes returns the addresses with which the program has TCP connections or connected UDP sockets.
	Remotes() []netip.Addr
	// HomeAttached reports that a leaf has one more home gateway, which may have a newer ACL.
	HomeAttached()
}

// Config has the dependencies and settings of a Service.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Registry    *peers.Registry
	Peers       *peers.Table
	Prober      Prober
	API         *peerapi.API
	Publisher   Publisher
	Introducer  Introducer
	AntiEntropy *replicate.AntiEntropy // of the gateways' records
	Directory   *replicate.AntiEntropy // of the leaves' records
	Unrouted    Unrouted
	Listener    Listener
	Metered     bool // overlay.Config.Metered
}

// Service is safe for concurrent use.
type Service struct {
	cfg          Config
	leaf, serves bool // what this member is; an ephemeral or metered gateway is neither
	started      time.Time

	due, unregistered, unsynced loop.Trigger // wake runSessions, runRegistration and runDirectory
	resamples                   chan target
	lookupFailed                atomic.Bool // no gateway answered the last lookup
	floods, connects            *rate.Limiter
	syncing                     sync.Mutex // lets one home gateway at a time bring a leaf up to date
	switching                   sync.Mutex // held while a session is opened, updated or closed

	mu       sync.Mutex // guards all below and the sessions; nothing is called under it
	sessions map[trust.GatewayID]*session
	lookups  map[string]*lookup
	sampled  map[string]time.Time // see resample
	changed  chan struct{}        // closed and replaced when a peer answers or a leaf is up to date
	sites    []string             // see Sites; replaced, and never changed

	// Of a leaf.
	homes      []trust.GatewayID
	candidates map[trust.GatewayID]*candidate
	current    time.Time // when a home gateway last confirmed its records and revocations, by the wall clock
	reattached time.Time // when the leaf last got a home gateway after it had lost all

	// Of a gateway that serves leaves.
	version, urgent   uint64 // of the last event, and of the last that concerns all leaves
	sitesChanged      uint64 // the version at which sites last changed
	ownACL, newestACL trust.PolicyStamp
	ownSigners        record.SignerDigests
	hasDirectory      bool // an exchange of the directory has succeeded
}

// New returns a Service.
func New(cfg Config) *Service {
	c, now := cfg.Self.Certificate(), time.Now()
	version := uint64(now.UnixMicro()) // above those of the last run
	return &Service{
		cfg: cfg, leaf: c.Leaf, serves: !c.Ephemeral && !cfg.Metered, started: now,
		due: loop.NewTrigger(), unregistered: loop.NewTrigger(), unsynced: loop.NewTrigger(),
		floods: rate.NewLimiter(floodRate, 2*floodRate), connects: newConnectLimit(),
		sessions: make(map[trust.GatewayID]*session), lookups: make(map[string]*lookup), candidates: make(map[trust.GatewayID]*candidate),
		resamples: make(chan target, maxCalls), sampled: make(map[string]time.Time),
		changed: make(chan struct{}), version: version, urgent: version,
	}
}

// Run runs the loops of this member's role until ctx ends.
func (s *Service) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	wg.Go(func() { s.runSessions(ctx) })
	if s.serves {
		wg.Go(func() { s.runDirectory(ctx) })
	}
	if s.leaf {
		wg.Go(func() { s.runRegistration(ctx) })
		for range wantedHomes {
			wg.Go(func() { s.runHome(ctx) })
		}
	}
	wg.Wait()
	return nil
}

// member returns the record of another leaf or gateway that is in the mesh now.
func (s *Service) member(id trust.GatewayID) (*record.Record, bool) {
	r, known := s.cfg.Registry.Get(id)
	if !known || r.Leaf() {
		r, known = s.cfg.Registry.Directory().Get(id)
	}
	return r, known && s.valid(r)
}

func (s *Service) valid(r *record.Record) bool {
	return r.ID != s.cfg.Self.ID && s.cfg.Registry.IsMember(r)
}

// Count returns how many leaves of this organisation the directory has.
func (s *Service) Count() int {
	return len(s.cfg.Registry.Directory().Find(s.cfg.Registry.SameOrganisation))
}

// await waits until ok returns true, or the timeout is over.
func (s *Service) await(ctx context.Context, timeout time.Duration, ok func() bool) {
	for over := time.After(timeout); ; {
		s.mu.Lock()
		changed := s.changed
		s.mu.Unlock()
		if ok() {
			return
		}
		select {
		case <-changed:
		case <-over:
			return
		case <-ctx.Done():
			return
		}
	}
}

func (s *Service) broadcastLocked() {
	close(s.changed)
	s.changed = make(chan struct{})
}
