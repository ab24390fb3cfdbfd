package acl

import (
	"errors"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/ca"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/model/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/model/policy"
	"github.com/planetmesh/planetmesh/overlay/internal/model/site"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

var errOtherOrganisation = errors.New("that is the policy of another organisation")

// Listener receives the changes of the ACL. overlay/core/wiring.go implements it.
type Listener interface {
	// PolicyChanged reports that the registry may have a new ACL, to be enforced and advertised in the own record.
	PolicyChanged()
}

// Reconciler is the part of reconcile.Reconciler that knows the routes and enforces the ACL.
type Reconciler interface {
	BehindHostTunnel(netip.Addr) bool
	Member() policy.Member
	ForwardsPort(policy.Flow) (bool, error)
	Owner(netip.Addr) (trust.GatewayID, bool)
	Site() *site.Model
	Desired() engine.Desired
	Trigger()
}

// Host is the part of router.Host that knows the state of nftables.
type Host interface {
	CountHits() error
	Unenforced() error
}

// Config has the dependencies of a Service.
type Config struct {
	Self             *state.Identity
	Report           *telemetry.Reporter
	Registry         Registry
	Revocations      Revocations
	Signers          Signers
	Policies         Policies
	Peers            *peers.Table
	API              *peerapi.API
	Reconciler       Reconciler
	Host             Host
	Meter            *Meter
	Acknowledgements Acknowledgements
	Strict           bool // overlay.Config.Strict
	Membership       *membership.Service
	Listener         Listener
	Stopped          <-chan struct{} // closed when the mesh has ended
}

// Service keeps the ACL of this gateway current. Safe for concurrent use.
type Service struct {
	cfg      Config
	trigger  loop.Trigger                   // wakes Run
	compared map[trust.GatewayID]comparison // the state at the last fetch of each peer's signer lists; only Run uses the map
	denying  bool                           // the gateway lacks the current policy; only failClosed uses it

	lagging  lagging
	changes  changes
	attached atomic.Pointer[func() []string] // describes the attached peers of this gateway; see SetAttachedDescriber

	loadTrial sync.Once             // reads trial from the store at the first use
	trial     atomic.Pointer[trial] // as in the store; changed under Membership.HoldKeys

	mu           sync.Mutex                       // guards all below
	local        []policy.Rule                    // the rules from this gateway's configuration; see SetLocal
	fetchedRules map[trust.GatewayID][]string     // see fetchLocalRules
	issuers      map[trust.IssuingKey]knownIssuer // see NoteIssuer
}

// New returns a Service.
func New(cfg Config) *Service {
	return &Service{
		cfg: cfg, trigger: loop.NewTrigger(), compared: make(map[trust.GatewayID]comparison),
		fetchedRules: make(map[trust.GatewayID][]string), issuers: make(map[trust.IssuingKey]knownIssuer),
		lagging: lagging{asking: make(chan struct{}, 1)},
		changes: changes{trigger: loop.NewTrigger(), started: time.Now()},
	}
}

// Trigger reports that a peer may have a newer ACL, or that this gateway's certificate has changed.
func (s *Service) Trigger() { s.trigger.Fire() }

// nextPolicy returns the unsigned next policy, whose text is a result of check.
//
// Gateways keep the policy with the latest time. The next policy is therefore later than the current policy, and later than
// each policy that a signer advertises, even if the clock here is behind.
// revoked are the keys that are about to be revoked, which do not count as signers.
func (s *Service) nextPolicy(signed string, revoked []trust.IssuingKey) trust.Policy {
	isSigner := func(d *trust.Delegation) bool {
		return !s.cfg.Signers.Own().Excludes(d.IssuingKey()) && !slices.Contains(revoked, d.IssuingKey())
	}
	var last time.Time
	current := s.cfg.Policies.Current()
	// The key of a former signer may be stolen, and may have signed a policy with the latest possible time.
	hasUntrustedTime := current.Raw != nil && !isSigner(current.Delegation) && s.isInFuture(current)
	if !hasUntrustedTime {
		last = current.Time
	}
	// The advertised stamps count, so that the next policy also replaces a version that no gateway can fetch any more.
	for _, r := range s.cfg.Registry.Issuers() {
		if isSigner(r.Chain.Delegation) && r.Policy != current.Stamp && r.Policy.Epoch() == s.cfg.Self.Root.Epoch() {
			last = state.Latest(last, r.Policy.Time())
		}
	}
	return trust.Policy{
		Text: signed,
		By:   s.cfg.Self.Certificate().Gateway,
		Time: state.Latest(s.cfg.Self.Now(), last.Add(time.Second)).Truncate(time.Second),
	}
}

// sign signs a policy as the successor of the current policy, and passes the result to accept.
// accept is Policies.OfferOwn if the policy must be on disk before it takes effect, and otherwise Policies.Offer.
func (s *Service) sign(next trust.Policy, accept func(raw []byte) error) error {
	issuer := s.cfg.Membership.Issuer()
	if issuer == nil {
		return ca.ErrNotIssuer
	}
	next.Replaces = s.cfg.Policies.Current().History()
	raw, err := issuer.SignPolicy(next)
	if err != nil {
		return err
	}
	defer s.cfg.Listener.PolicyChanged()
	return accept(raw)
}
