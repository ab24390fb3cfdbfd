// Package leaves connects leaves: members that take no part in gossip, and have sessions only with the members that
// they use (docs/leaves.md; docs/dev/protocol.md, section 9). It runs on every member.
//
// A leaf attaches to two home gateways, which tell the leaf of revocations and of callers (home.go). To call a member
// means to ask that member, through a gateway, to open a session. The gateways that serve leaves replicate a directory
// of the leaves' records (serve.go). A member looks a leaf up in that directory, the gateway calls the leaf, and both
// ends then open a session (lookup.go). Within a session a leaf is a peer like any other (session.go).
//
// # Terms
//
//	session   the state that makes two members peers while at least one of them is a leaf
//	program   the application whose traffic this member carries
//	host      what the program dials: an address, a gateway ID, the name of a member or site, or a DNS name
//	watch     the long poll that a leaf keeps open at each home gateway
//	introduce to present this member's record to a gateway that may not know this member (package introduce)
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

// Listener connects a Service to the components above it. overlay/core/wiring.go implements it.
type Listener interface {
	// SendGossip sends a packet of package gossip to a peer.
	SendGossip(trust.GatewayID, []byte) error
	// Remotes returns the addresses with which the program has TCP connections or connected UDP sockets.
	Remotes() []netip.Addr
	// MayConnect reports whether the signed ACL lets one of two members open any connection to the other.
	MayConnect(a, b *record.Record) bool
	// HomeAttached reports that a leaf has one more home gateway, which may have a newer ACL.
	HomeAttached()
}

// Config has the dependencies and settings of a Service.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Registry    Registry
	Revocations record.Revocations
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

// Service holds the sessions of this member. At a leaf, the Service also keeps the home gateways. At a gateway that
// serves leaves, the Service also answers their requests. Service is safe for concurrent use.
type Service struct {
	cfg     Config
	leaf    bool // this member is a leaf
	serves  bool // this member serves leaves; an ephemeral or metered gateway neither is a leaf nor serves leaves
	started time.Time

	wakeSessions     loop.Trigger  // wakes runSessions
	wakeRegistration loop.Trigger  // wakes runRegistration
	wakeDirectory    loop.Trigger  // wakes runDirectory
	resamples        chan target   // the lookups that resample has queued for runSessions
	lookupFailed     atomic.Bool   // no gateway answered the last lookup
	floodLimit       *rate.Limiter // limits the records of leaves that this gateway sends to all serving gateways
	connectLimit     *rate.Limiter // limits the connect requests of all members that have no session here
	syncMu           sync.Mutex    // lets one home gateway at a time bring a leaf up to date
	switchMu         sync.Mutex    // held while a session is opened, updated or closed

	mu       sync.Mutex // guards all below and the sessions; nothing is called under it
	sessions map[trust.GatewayID]*session
	lookups  map[string]*lookup   // the recent lookups, by host and tried addresses; see lookUpOnce
	sampled  map[string]time.Time // when each host was last looked up; see resample
	changed  chan struct{}        // closed and replaced when a peer answers or a leaf is up to date; see await
	sites    []string             // see Sites; the slice is replaced, and never changed

	// These fields apply to a leaf.
	homes         []trust.GatewayID // the gateways to which this leaf is attached
	candidates    map[trust.GatewayID]*candidate
	lastConfirmed time.Time // when a home gateway last confirmed the leaf's records and revocations, by the wall clock
	reattached    time.Time // when the leaf last got a home gateway after it had lost all

	// These fields apply to a gateway that serves leaves. Each event that a watch response reports gets the next version.
	version        uint64               // the version of the last event
	wakeAllVersion uint64               // the version of the last event that wakes all leaves
	sitesVersion   uint64               // the version at which sites last changed
	ownACL         trust.PolicyStamp    // the ACL in this gateway's latest record
	newestACL      trust.PolicyStamp    // the newest ACL in the record of any issuer of this organisation
	ownSigners     record.SignerDigests // the signer lists in this gateway's latest record
	hasDirectory   bool                 // an exchange of the directory has succeeded
}

// New returns a Service.
func New(cfg Config) *Service {
	c, now := cfg.Self.Certificate(), time.Now()
	version := uint64(now.UnixMicro()) // The clock puts the first version above the versions of the last run.
	return &Service{
		cfg: cfg, leaf: c.Leaf, serves: !c.Ephemeral && !cfg.Metered, started: now,
		wakeSessions: loop.NewTrigger(), wakeRegistration: loop.NewTrigger(), wakeDirectory: loop.NewTrigger(),
		floodLimit: rate.NewLimiter(floodRate, 2*floodRate), connectLimit: newConnectLimit(),
		sessions: make(map[trust.GatewayID]*session), lookups: make(map[string]*lookup), candidates: make(map[trust.GatewayID]*candidate),
		resamples: make(chan target, maxCalls), sampled: make(map[string]time.Time),
		changed: make(chan struct{}), version: version, wakeAllVersion: version,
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

// member returns the record of another leaf or gateway, and reports whether that member is in the mesh now.
func (s *Service) member(id trust.GatewayID) (*record.Record, bool) {
	r, known := s.cfg.Registry.Get(id)
	if !known || r.Leaf() {
		r, known = s.cfg.Registry.Directory().Get(id)
	}
	return r, known && s.isOtherMember(r)
}

// isOtherMember reports whether a record belongs to a current member other than this member.
func (s *Service) isOtherMember(r *record.Record) bool {
	return r.ID != s.cfg.Self.ID && s.cfg.Registry.IsMember(r)
}

// Count returns how many leaves of this organisation the directory has.
func (s *Service) Count() int {
	return len(s.cfg.Registry.Directory().Find(s.cfg.Registry.SameOrganisation))
}

// await waits until ok returns true, the timeout is over, or ctx ends. Each wakeWaitersLocked makes await call ok again.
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

// wakeWaitersLocked makes all running calls of await test their conditions again.
func (s *Service) wakeWaitersLocked() {
	close(s.changed)
	s.changed = make(chan struct{})
}
