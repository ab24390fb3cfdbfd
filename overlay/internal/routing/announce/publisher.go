// Package announce signs and publishes this gateway's own record: its keys, endpoints, routes and capabilities.
// It also detects a duplicate identity, and withdraws the routes of a gateway that was revoked or replaced.
//
// # Terms
//
//	TERM           MEANING
//	priority       the preference of a route among the gateways of a site; the lower value wins
package announce

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/planetmesh/planetmesh/internal/diagnostics/check"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/model/cidr"
	"github.com/planetmesh/planetmesh/overlay/internal/model/record"
	"github.com/planetmesh/planetmesh/overlay/internal/model/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
	"github.com/planetmesh/planetmesh/overlay/meshtypes"
)

// publishDelay merges a burst of changes into one record, within the one record a second that peers accept.
const publishDelay = time.Second

// SlowPass is how long the publication of a new ACL waits for the pass that installs its rules. If the pass takes longer,
// the gateway publishes the ACL early. The other gateways can then fetch the ACL meanwhile, and the issuer sees that this
// gateway has accepted it. After a faster pass, the mesh has to spread only one record.
const SlowPass = time.Second

// Listener connects a Publisher to the components above it. overlay/core/wiring.go implements it.
type Listener interface {
	// Endpoints returns the underlay addresses at which peers may reach this gateway.
	Endpoints() []netip.AddrPort
	// TLSPort returns the TCP port on which this gateway accepts peers now, or 0.
	TLSPort() uint16
	// RecordPublished reports a new record of this gateway, to be sent to the peers.
	RecordPublished(*record.Record)
	// LocalRoutesChanged reports that this gateway announces other prefixes or priorities.
	LocalRoutesChanged()
}

// Config has the dependencies and settings of a Publisher.
type Config struct {
	Self        *state.Identity
	Boot        trust.BootID // of this run
	Report      *telemetry.Reporter
	Registry    Registry
	Revocations Revocations
	Signers     Signers
	PeerKeys    PeerKeys
	Policies    Policies
	Sequence    *state.Sequence
	Stale       loop.Trigger // wakes Run, as Publisher.Trigger does; it may be fired before New
	LANs        *router.LANs
	Host        interface {
		WithOwnAddresses([]meshtypes.Route) []meshtypes.Route
		Unenforced() error
	} // router.Host
	Port     interface{ SetRelayLimits(*link.RelayLimits) } // link.Port
	Listener Listener

	// Routes are the configured routes, checked by CheckGranted. With nil, the gateway announces what Exports permits,
	// and the routes follow a change of the grant.
	Routes  []meshtypes.Route
	Exports Exports
	// Attached selects the granted prefixes behind attached peers, which a nil Routes leaves out. It may be nil.
	Attached    func(grant netip.Prefix) bool
	Relay       *link.RelayLimits // nil: do not relay
	CarriesData bool              // false: control plane only
	ECN         bool              // the device passes CE marks inwards
	AES         bool              // the device accepts AES-256-GCM
	Preshares   bool              // the device takes preshared keys
	Metered     bool              // the uplink is paid by volume
	Standalone  bool              // the initial value of SetStandalone
	Software    string
	Names       func() [32]byte          // returns record.Record.Names; may be nil
	Homes       func() []trust.GatewayID // returns record.Record.Homes; may be nil
	Pools       func() []netip.Prefix    // returns record.Record.Pools; may be nil

	Reachable   func() bool // whether peers can reach this gateway without hole punching; nil means false
	HasWarnings func() bool // the value of record.HasWarnings; nil means false
	Unconfirmed func() bool // the value of record.PolicyUnconfirmed; nil means false

	EndpointNames []string // the first record.MaxEndpointNames are announced

	LearnedPriority uint16 // the priority of the routes that Learn finds
}

// Publisher keeps this gateway's record up to date. Safe for concurrent use.
//
// Any component that changes an input of the record calls Trigger. Run then drafts a record from the current state, and
// signs and publishes the draft only if it differs from the last record.
type Publisher struct {
	cfg        Config
	standalone atomic.Bool   // see SetStandalone
	exit       atomic.Uint64 // see SetExit
	hostTunnel atomic.Bool   // see SetHostTunnel

	publishing sync.Mutex // held from taking a sequence number until the registry has the record

	mu             sync.Mutex        // guards all below and cfg.Sequence
	routes         []meshtypes.Route // the configured routes, or the result of defaultRoutes
	learned        []meshtypes.Route // see Learn
	learnedNothing bool              // the last Learn found no route within the grant
	followsGrant   bool              // routes is the result of defaultRoutes, and is recomputed when the grant changes
	attached       []record.Attached // see SetAttached
	clients        []record.Client   // see SetClients
	nextHops       []netip.Addr      // see SetAttached
	published      *record.Record    // the last record of this gateway; nil before the first
	duplicate      duplicateDetector
	exclusion      meshtypes.Exclusion // the last result of CheckMembership
	removed        loop.Trigger        // see OnRemoval
}

// New returns a Publisher that has not published yet.
func New(cfg Config) *Publisher {
	p := &Publisher{
		cfg:          cfg,
		removed:      loop.NewTrigger(),
		routes:       slices.Clone(cfg.Routes),
		followsGrant: cfg.Routes == nil,
	}
	if p.followsGrant {
		p.routes = p.defaultRoutes()
	}
	p.standalone.Store(cfg.Standalone)
	return p
}

// Trigger has Run check whether the record is out of date.
func (p *Publisher) Trigger() { p.cfg.Stale.Fire() }

// Own returns the record that was published last.
func (p *Publisher) Own() *record.Record {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.published
}

// SequenceExhausted reports whether the current certificate has no sequence number left.
func (p *Publisher) SequenceExhausted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.cfg.Sequence.Exhausted(p.cfg.Self.Certificate().Generation)
}

// Relays reports whether this gateway relays, at least for its own organisation.
func (p *Publisher) Relays() bool { return p.relayLimits(p.cfg.Self.Certificate()) != nil }

// relayLimits returns nil unless this gateway relays. With the role, it relays for all organisations. Without the role,
// a reachable gateway relays for its own organisation, so that a mesh does not lose its relay with one machine.
func (p *Publisher) relayLimits(c *trust.Certificate) *link.RelayLimits {
	if p.cfg.Relay == nil || c.Permissions&trust.MayRelay != 0 {
		return p.cfg.Relay
	}
	isProgram := c.Ephemeral || p.cfg.Standalone
	if isProgram || p.cfg.Metered || p.cfg.Reachable == nil || !p.cfg.Reachable() {
		return nil
	}
	limits := *p.cfg.Relay
	limits.OwnOrganisation = true
	return &limits
}

// Run publishes a new record whenever its content changes. It checks twice after each trigger. The record depends on
// the host's addresses, and the reconciler, which reads those, may not have seen a change at the first check.
func (p *Publisher) Run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-p.cfg.Stale:
		case <-p.duplicateTimer():
		}
		for range 2 {
			p.awaitPass(ctx)
			pause := publishDelay
			err := p.PublishIfChanged()
			if err != nil {
				pause = loop.Retry
				p.Trigger()
			}
			p.cfg.Report.WarnIf(check.Publish, "this gateway's record cannot be updated", err)
			if !loop.Sleep(ctx, pause) {
				return nil
			}
		}
	}
}

// awaitPass waits for up to SlowPass while a new ACL is not in force. The reconciler calls Trigger after its pass.
func (p *Publisher) awaitPass(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, SlowPass)
	defer cancel()
	for {
		stamp, _ := p.cfg.Policies.Advertised()
		if own := p.Own(); own == nil || own.Policy == stamp || p.cfg.Policies.Enforces(stamp) || !p.cfg.Stale.Wait(ctx) {
			return
		}
	}
}

// PublishFirst publishes the first record of a run, before Registry.Restore. If no sequence number is left, the
// last record of the previous run stays current until the certificate is renewed.
func (p *Publisher) PublishFirst() error {
	err := p.Publish()
	if !errors.Is(err, state.ErrSequenceExhausted) {
		return err
	}
	for _, raw := range p.cfg.Registry.Stored() {
		if r, putErr := p.cfg.Registry.PutOwn(raw); putErr == nil { // PutOwn refuses the stored records of other gateways.
			p.published = r
			return nil
		}
	}
	return err
}

// PublishIfChanged publishes a record if the content has changed. It also publishes if it is time to supersede a record
// with this gateway's identity that this run did not sign, such as that of a clone (duplicate.go).
func (p *Publisher) PublishIfChanged() error {
	next := p.Draft()
	p.mu.Lock()
	last := p.published
	mustSupersede := p.duplicate.due(time.Now())
	p.mu.Unlock()
	if last != nil && !mustSupersede && sameContent(last, &next) {
		return nil
	}
	return p.Publish()
}

// sameContent reports whether two records of this gateway are so alike that the second need not be published.
func sameContent(a, b *record.Record) bool {
	return slices.Equal(a.Endpoints, b.Endpoints) &&
		slices.Equal(a.Routes, b.Routes) &&
		a.TLS == b.TLS &&
		slices.Equal(a.Attached, b.Attached) &&
		slices.Equal(a.NextHops, b.NextHops) &&
		a.Capabilities == b.Capabilities &&
		slices.Equal(a.Homes, b.Homes) &&
		slices.Equal(a.Pools, b.Pools) &&
		slices.Equal(a.PeerKeys, b.PeerKeys) &&
		slices.Equal(a.Clients, b.Clients) &&
		a.Signers == b.Signers &&
		a.Policy == b.Policy &&
		a.Names == b.Names &&
		a.Chain.Certificate.Serial == b.Chain.Certificate.Serial
}

// Publish signs a record with the next sequence number and hands it to the registry and the listener.
func (p *Publisher) Publish() error {
	p.publishing.Lock()
	defer p.publishing.Unlock()
	self := p.cfg.Self
	r := p.Draft()
	p.mu.Lock()
	p.cfg.Sequence.SkipPast(r.Chain.Certificate.Generation, sequenceFloor(r.Policy))
	n, err := p.cfg.Sequence.Take(r.Chain.Certificate.Generation)
	p.mu.Unlock()
	if err != nil {
		return err
	}
	r.Sequence = n
	if key := self.IssuingKey(); key != nil { // The proof shows peers that this gateway can issue certificates.
		r.IssuerProof = ed25519.Sign(key, trust.IssuerProof(self.Mesh, r.Chain.Certificate.Identity))
	}
	p.cfg.Port.SetRelayLimits(p.relayLimits(r.Chain.Certificate))
	raw, err := r.Sign(self.Mesh, self.Keys.Identity)
	if err != nil {
		return err
	}
	signed, err := p.cfg.Registry.PutOwn(raw)
	if err != nil {
		return fmt.Errorf("own record: %w", err)
	}
	p.mu.Lock()
	p.published = signed
	p.duplicate.published(signed.Order())
	p.mu.Unlock()
	p.cfg.Listener.RecordPublished(signed)
	return nil
}

// sequenceFloor returns the time of an ACL in microseconds. Each record that names this ACL gets a higher sequence number.
//
// The floor reveals a lost ACL. A gateway that was restored from a backup older than the ACL signs lower numbers than
// its last record has. Its peers therefore keep that record and send it back, and the record names the lost ACL.
func sequenceFloor(acl trust.PolicyStamp) uint64 {
	const perSecond = 1_000_000
	return min(uint64(acl.Time().Unix()), record.MaxSequence/2/perSecond) * perSecond
}

// Draft returns the record that Publish would sign now, without a sequence number.
func (p *Publisher) Draft() record.Record {
	keys := p.cfg.Self.Keys
	r := record.Record{
		Chain:     p.cfg.Self.Chain(),
		WireGuard: trust.ExchangeKey(keys.WireGuard.PublicKey().Bytes()),
		Link:      trust.ExchangeKey(keys.Link.PublicKey().Bytes()),
		Endpoints: p.cfg.Listener.Endpoints(),
		Routes:    p.cfg.Host.WithOwnAddresses(p.EffectiveRoutes()),
		Software:  p.cfg.Software,
		Boot:      p.cfg.Boot,

		Capabilities: record.Abilities,
		Signers:      p.cfg.Signers.Digests(),
	}
	r.EndpointNames = p.cfg.EndpointNames[:min(len(p.cfg.EndpointNames), record.MaxEndpointNames)]
	stamp, allowsOutbound := p.cfg.Policies.Advertised()
	r.Policy = stamp
	if allowsOutbound {
		r.Capabilities |= record.AllowsOutbound
	}
	r.Capabilities |= p.cfg.Policies.LocalCapabilities()
	if !p.cfg.Policies.Enforces(r.Policy) {
		r.Capabilities |= record.PolicyNotInForce
	}
	if p.cfg.Host.Unenforced() != nil {
		r.Capabilities |= record.Unfiltered
	}
	if p.cfg.Homes != nil {
		r.Homes = p.cfg.Homes()
	}
	if p.cfg.Pools != nil {
		r.Pools = p.cfg.Pools()
	}
	if p.cfg.Names != nil {
		r.Names = p.cfg.Names()
	}
	if p.cfg.HasWarnings != nil && p.cfg.HasWarnings() {
		r.Capabilities |= record.HasWarnings
	}
	if p.cfg.Unconfirmed != nil && p.cfg.Unconfirmed() {
		r.Capabilities |= record.PolicyUnconfirmed
	}
	if p.cfg.ECN {
		r.Capabilities |= record.PropagatesECN
	}
	if p.cfg.AES {
		r.Capabilities |= record.AcceptsAES
	}
	if p.cfg.Metered {
		r.Capabilities |= record.Metered
	}
	if r.Serves() && p.cfg.Registry.Directory().Len() > 0 {
		r.Capabilities |= record.HasLeaves
	}
	if p.cfg.Preshares {
		r.Capabilities |= record.Preshares
	}
	if p.cfg.CarriesData {
		r.Capabilities |= record.CarriesData
	}
	if p.Relays() {
		r.Capabilities |= record.Relays
		r.TLS = p.cfg.Listener.TLSPort()
	}
	r.PeerKeys = p.cfg.PeerKeys.List()
	p.draftSite(&r)
	// A record has only routes within the grant, and no routes at all if this gateway was revoked or replaced.
	granted := r.Chain.Certificate.Prefixes()
	excluded := p.Excluded()
	r.Routes = slices.DeleteFunc(r.Routes, func(route meshtypes.Route) bool { return excluded || !cidr.CoveredBy(route.Prefix, granted) })
	slices.SortFunc(r.Routes, func(a, b meshtypes.Route) int { return a.Prefix.Compare(b.Prefix) })
	return r
}
