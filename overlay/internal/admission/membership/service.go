package membership

import (
	"context"
	"crypto/ed25519"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Listener is what a Service needs from the components above it. overlay/core/wiring.go implements it.
type Listener interface {
	// CertificateChanged reports a new certificate of this gateway. before has the prefixes of the previous certificate.
	CertificateChanged(before []netip.Prefix) error
	// SequenceExhausted reports whether the current certificate has no record sequence numbers left.
	SequenceExhausted() bool
	// Endpoints returns the endpoints at which a new gateway can reach this one.
	Endpoints() []netip.AddrPort
	// AwaitPortMapping returns when the first port mapping attempt is over, or the mesh has ended.
	AwaitPortMapping()
	// LedgerChanged reports that the tickets may have changed. An issuer announces the address pools of its tickets.
	LedgerChanged()
	// Deliver returns when a peer has this gateway's current record.
	Deliver(ctx context.Context, peer trust.GatewayID) error
}

// Config has the dependencies and the settings of a Service.
type Config struct {
	Self        *state.Identity
	Report      *telemetry.Reporter
	Registry    Registry
	Revocations Revocations
	Signers     Signers
	Peers       *peers.Table
	API         *peerapi.API
	Listener    Listener
	Lifetime    time.Duration   // of the certificates that this gateway signs; zero means ca.CertificateLifetime
	Stopped     <-chan struct{} // closed when the mesh has ended

	SeedNames []string // the "host:port" names that new tickets list as seeds
}

// Service manages the certificate and the keys of this gateway and, on an issuer, those of the other members.
// It runs on every gateway. Run, RunRenewal, RunRecovery and Upkeep do the background work, and the Handle methods
// answer the requests of peers. It is safe for concurrent use.
type Service struct {
	self        *state.Identity
	report      *telemetry.Reporter
	registry    Registry
	revocations Revocations
	signers     Signers
	peers       *peers.Table
	api         *peerapi.API
	listener    Listener
	lifetime    time.Duration
	stopped     <-chan struct{}

	seedNames []string

	issuer        atomic.Pointer[ca.Issuer] // nil without an issuing key
	renewalLimits sync.Map                  // a *rate.Limiter by gateway name, so that key rotation does not reset it

	nextRound        loop.Trigger // starts a round of Run, because issuers, their ledgers or revocations may have changed
	unreplicated     atomic.Bool  // the other issuers should pull this ledger
	mergedPositions  sync.Map     // a position by gateway ID: how much of each other issuer's ledger is merged here
	requestedCursors sync.Map     // the last cursor in this ledger that each other issuer has requested, by gateway ID
	retryLedger      atomic.Bool  // a write of the ledger has failed, so Run shortens its next wait
	opened           time.Time    // when Open was called
	caughtUp         atomic.Bool  // ReadyIssuer need not wait for the peers
	signMu           sync.Mutex   // held while revocations are signed and stored, so that each is signed once

	recovering loop.Trigger // wakes RunRecovery, because the store has an unfinished recovery (fileRecovery)

	lastIncompleteRound time.Time // when a round of Run last lacked the ledger of another issuer; only Run uses the field

	rotated    loop.Trigger           // Rotate has stored new keys; wakes AwaitRotation
	nextRecord atomic.Pointer[[]byte] // this gateway's record, signed with the keys of the next run; nil until Rotate

	issuerUp       loop.Trigger // a renewal is due, and an issuer has begun to answer
	renewalTried   loop.Trigger // RunRenewal has tried that renewal
	renewalAwaited atomic.Bool  // AwaitFirstRenewal was called

	renewMu     lock      // held by renewIfDue and AcceptRenewalReply; guards lastRenewal and refusal
	lastRenewal time.Time // when one of those two last renewed the certificate
	refusal     error     // why the last reply to a RenewalRequest has not renewed the expired certificate

	leaveMu sync.Mutex // guards leaving
	leaving [][]byte   // revocations that are stored, and enforced once their gateways have the response

	keyMu     lock               // allows one change of keys at a time; guards candidate
	candidate ed25519.PrivateKey // the issuing key that HandleCandidate has offered; nil without a pending appointment
}

// Open loads the gateway's issuer, if it has one. It starts nothing and does not call the listener.
func Open(cfg Config) (*Service, error) {
	s := &Service{
		self:         cfg.Self,
		report:       cfg.Report,
		registry:     cfg.Registry,
		revocations:  cfg.Revocations,
		signers:      cfg.Signers,
		peers:        cfg.Peers,
		api:          cfg.API,
		listener:     cfg.Listener,
		lifetime:     cfg.Lifetime,
		stopped:      cfg.Stopped,
		seedNames:    cfg.SeedNames,
		nextRound:    loop.NewTrigger(),
		rotated:      loop.NewTrigger(),
		recovering:   loop.NewTrigger(),
		opened:       time.Now(),
		renewMu:      newLock(),
		keyMu:        newLock(),
		issuerUp:     loop.NewTrigger(),
		renewalTried: loop.NewTrigger(),
	}
	i, err := ca.Load(s.issuerConfig())
	if err != nil {
		return nil, err
	}
	if i != nil {
		s.activate(i)
	}
	// A restored issuer must hear from its peers before it signs (ReadyIssuer), unless there is no peer to ask.
	s.caughtUp.Store(i == nil || s.alone(i))
	return s, nil
}

func (s *Service) issuerConfig() ca.Config {
	return ca.Config{
		Store:       s.self.Store,
		Root:        s.self.Root,
		Registry:    s.registry,
		Revocations: s.revocations,
		Signers:     s.signers,
		Listener:    s,
		Lifetime:    s.lifetime,
		Now:         s.self.Now,
		Previous:    s.issuer.Load(),
	}
}

// activate makes this gateway an issuer.
func (s *Service) activate(i *ca.Issuer) {
	s.self.Root.SetOwnDelegation(i.Delegation())
	s.mergedPositions.Clear()
	s.self.SetIssuingKey(i.Key())
	s.issuer.Store(i)
}

// Issuer returns this gateway's issuer. It returns nil if the gateway has no issuing key, or if the root CA that
// signed the delegation was replaced.
func (s *Service) Issuer() *ca.Issuer {
	if i := s.issuer.Load(); i != nil && i.Delegation().Epoch == s.self.Root.Epoch() {
		return i
	}
	return nil
}

// SyncedIssuer returns the issuer with an up-to-date ledger, for a caller that is about to change the ledger.
// It calls ReadyIssuer, and then pulls the ledgers of the other issuers for up to peerapi.Timeout.
func (s *Service) SyncedIssuer() (*ca.Issuer, error) {
	i, err := s.ReadyIssuer(context.Background())
	if err != nil {
		return nil, err
	}
	if loop.Closed(s.stopped) == nil {
		s.pullLedgers(context.Background())
	}
	return i, nil
}

// checkCurrent returns an error if i, an earlier result of SyncedIssuer, must not make changes: either i has been
// replaced, or the mesh has ended.
func (s *Service) checkCurrent(i *ca.Issuer) error {
	if s.Issuer() != i {
		return ca.ErrNotIssuer
	}
	return loop.Closed(s.stopped)
}

// Upkeep renews this gateway's certificate if that is due, and tells members to fetch their pending certificates.
// Call it every loop.Upkeep.
func (s *Service) Upkeep(ctx context.Context) {
	s.renewIfDue(ctx)
	s.remind(ctx)
	s.forgetIdle()
}

// forgetIdle drops unused rate limits, and the positions in the ledgers of issuers that are gone.
func (s *Service) forgetIdle() {
	for name, limit := range s.renewalLimits.Range {
		if limit.(*rate.Limiter).Tokens() >= renewBurst { // a full token bucket equals a new bucket
			s.renewalLimits.Delete(name)
		}
	}
	for _, positions := range []*sync.Map{&s.mergedPositions, &s.requestedCursors} {
		for id := range positions.Range {
			if _, known := s.registry.Get(id.(trust.GatewayID)); !known {
				positions.Delete(id)
			}
		}
	}
}

// Trigger tells Run that an issuer's record or the revocations have changed.
func (s *Service) Trigger() { s.nextRound.Fire() }

// roundPause lets a burst of changes share one round of Run.
const roundPause = 200 * time.Millisecond

// Run replicates the ledger, enforces the revocations of gateways that have left, and replaces this gateway's
// certificate after a change of CA keys, until ctx ends. It does a round after each trigger, and at least every
// loop.Upkeep. While the certificate is outdated, the rounds repeat with exponential backoff.
func (s *Service) Run(ctx context.Context) error {
	for backoff := time.Second; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-s.nextRound:
			backoff = time.Second
		case <-time.After(backoff):
			backoff = min(2*backoff, loop.Upkeep)
		}
		s.enforceLeaves(ctx)
		if s.outdated() {
			s.renewIfDue(ctx)
		} else {
			backoff = loop.Upkeep // no renewal needs an early retry
		}
		s.collectTombstones(ctx)
		hasAllLedgers := s.pullLedgersWithin(ctx, s.api.TimeoutForAll(peerapi.Timeout, s.registry.Issuers()))
		s.expireLeases(hasAllLedgers)
		if s.retryLedger.Swap(false) {
			backoff = min(backoff, loop.Retry)
		}
		if s.Issuer() != nil {
			s.listener.LedgerChanged()
		}
		loop.Sleep(ctx, s.registry.Scale(roundPause)) // the pause grows with the size of the mesh
	}
}

// HoldKeys waits for a recovery, rotation or appointment to end, and blocks the next one until release is called.
func (s *Service) HoldKeys() (release func()) {
	s.keyMu.Lock()
	return s.keyMu.Unlock
}
