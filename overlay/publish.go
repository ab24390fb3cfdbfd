package overlay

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

	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
)

// publishDelay lets a burst of changes become one record, and stays within the
// one record a second that others accept (docs/security.md, What one member can
// make others do).
const publishDelay = time.Second

// retryPause is how long after a failure, as that of a full disk, the same is
// tried again.
const retryPause = 5 * time.Second

// publisher makes the record of this gateway, which tells all others where it is and
// what it announces, and watches whether somebody else makes one. It asks the registry;
// others are told of facts.
type publisher struct {
	*board
	self      *self
	registry  *registry
	software  string
	carries   bool // data; else only the control plane
	preshares bool // the device takes preshared keys
	relaying  Relaying
	republish chan struct{} // capacity 1: the record is old

	endpoints func() []netip.AddrPort      // where others may reach this gateway
	announced func([]Route) []record.Route // routes as they are to be announced now
	spread    func(*record.Record)         // lets others have the record
	tls       func() uint16                // where gateways come in over TLS; 0: nowhere
	rerouted  func()                       // other prefixes are behind this gateway
	relay     func(*link.RelayLimits)      // passes on what others send, within limits; nil: nothing

	ousted     atomic.Bool // replaced or removed: it announces nothing
	publishing sync.Mutex  // held from a sequence number to its record in the book

	mu     sync.Mutex // guards all below; nothing but the sequence's file is asked under it
	routes []Route
	// announceAll says that routes are all that is granted, whatever that is.
	announceAll bool
	published   *record.Record
	seq         *sequence
	duplicate   ownership
}

// openPublisher checks the routes of the configuration against the grant.
func openPublisher(g *registry, cfg Config) (*publisher, error) {
	p := &publisher{
		board: g.board, self: g.self, registry: g, software: cfg.Software, carries: cfg.Device != DeviceNone, relaying: cfg.Relaying,
		republish: make(chan struct{}, 1), routes: slices.Clone(cfg.Routes),
	}
	if cfg.Routes == nil {
		p.announceAll, p.routes = true, routesTo(p.self.granted())
	}
	if err := p.checkRoutes(p.routes); err != nil {
		return nil, err
	}
	var err error
	p.seq, err = openSequence(p.self.store)
	return p, err
}

// run signs and spreads a new record whenever what it says changed. It
// looks twice: the control loop may not have seen yet what changed on the host.
func (p *publisher) run(ctx context.Context) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-p.republish:
		case <-p.answerDue():
		}
		for range 2 {
			text, pause := "", publishDelay
			if err := p.publishIfChanged(); err != nil {
				text, pause = fmt.Sprintf("the own record cannot be renewed: %v", err), retryPause
				wake(p.republish)
			}
			p.warn("publish", text)
			select {
			case <-ctx.Done():
				return nil
			case <-time.After(pause):
			}
		}
	}
}

// publishIfChanged publishes unless the last record says the same.
func (p *publisher) publishIfChanged() error {
	next := p.draft()
	p.mu.Lock()
	last, unanswered := p.published, p.duplicate.due(time.Now())
	p.mu.Unlock()
	if last != nil && !unanswered && slices.Equal(last.Endpoints, next.Endpoints) && slices.Equal(last.Routes, next.Routes) && last.TLS == next.TLS &&
		last.Policy == next.Policy && last.Chain.Certificate.Serial == next.Chain.Certificate.Serial {
		return nil
	}
	return p.publish()
}

// publish signs a new record with the next sequence number and spreads it.
func (p *publisher) publish() error {
	p.publishing.Lock() // records reach the book in their order
	defer p.publishing.Unlock()
	r := p.draft()
	p.mu.Lock()
	n, err := p.seq.take(r.Chain.Certificate.Generation)
	p.mu.Unlock()
	if err != nil {
		return err
	}
	r.Sequence = n
	if key := p.self.issuing.Load(); key != nil {
		r.IssuerProof = ed25519.Sign(*key, trust.IssuerProof(p.self.mesh, r.Chain.Certificate.Identity))
	}
	p.relay(p.relaying.limits(r.Chain.Certificate))
	raw, err := r.Sign(p.self.mesh, p.self.keys.identity)
	if err != nil {
		return err
	}
	signed, err := p.registry.book.PutOwn(raw, p.self.now())
	if err != nil {
		return fmt.Errorf("own record: %w", err)
	}
	p.mu.Lock()
	p.published = signed
	p.duplicate.said(signed.Order())
	p.mu.Unlock()
	p.spread(signed)
	return nil
}

// publishFirst publishes the first record of a run. Where no sequence number
// is left, the last record of the run before stands until the certificate is
// renewed.
func (p *publisher) publishFirst() error {
	err := p.publish()
	if !errors.Is(err, errSequenceExhausted) {
		return err
	}
	for _, raw := range p.registry.stored {
		if r, putErr := p.registry.book.PutOwn(raw, p.self.now()); putErr == nil {
			p.published = r
			return nil
		}
	}
	return err
}

// draft is the record as it would be published now, without sequence.
func (p *publisher) draft() record.Record {
	r := record.Record{
		Chain:     *p.self.current.Load(),
		WireGuard: trust.ExchangeKey(p.self.keys.wireguard.PublicKey().Bytes()),
		Link:      trust.ExchangeKey(p.self.keys.link.PublicKey().Bytes()),
		Endpoints: p.endpoints(),
		Routes:    p.announced(p.announces()),
		Software:  p.software,

		Capabilities: record.Joins | record.Rests | record.Recovers | record.Polices | record.Witnesses,
		Policy:       p.registry.policy.Load().Stamp,
	}
	if p.preshares {
		r.Capabilities |= record.Preshares
	}
	if p.carries {
		r.Capabilities |= record.CarriesData
	}
	if p.relaying.limits(p.self.certificate()) != nil {
		r.Capabilities |= record.Relays
		r.TLS = p.tls()
	}
	granted, ousted := grantsOf(r.Chain.Certificate), p.ousted.Load()
	r.Routes = slices.DeleteFunc(r.Routes, func(r record.Route) bool { return ousted || !coveredBy(r.Prefix, granted) })
	slices.SortFunc(r.Routes, func(a, b record.Route) int { return a.Prefix.Compare(b.Prefix) })
	return r
}

// regranted puts into effect what a new certificate grants besides that before.
func (p *publisher) regranted(before []netip.Prefix) {
	granted := p.self.granted()
	if slices.Equal(before, granted) {
		return
	}
	p.mu.Lock()
	if p.announceAll {
		p.routes = routesTo(granted)
	}
	p.routes = slices.DeleteFunc(p.routes, func(r Route) bool { return !coveredBy(r.Prefix, granted) })
	p.mu.Unlock()
	c := p.self.certificate()
	p.log.Info("grant changed", "routes", granted)
	p.events.emit(Event{Kind: EventGranted, Gateway: c.Gateway, Site: c.Site, Text: fmt.Sprintf("it has %v now", granted)})
	p.rerouted()
	wake(p.republish)
}

func (p *publisher) announces() []Route {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.routes)
}

// own is the record that was published last.
func (p *publisher) own() *record.Record {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.published
}

// exhausted reports whether no sequence number is left under the own certificate.
func (p *publisher) exhausted() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.seq.exhausted(p.self.certificate().Generation)
}

func (p *publisher) setRoutes(routes []Route) error {
	if err := p.checkRoutes(routes); err != nil {
		return err
	}
	p.mu.Lock()
	p.announceAll, p.routes = false, slices.Clone(routes)
	p.mu.Unlock()
	wake(p.republish)
	p.rerouted()
	return nil
}

// lower gives some announced prefixes another priority until the end of the run, and
// returns them.
func (p *publisher) lower(which func(netip.Prefix) bool, priority uint16) []netip.Prefix {
	p.mu.Lock()
	defer p.mu.Unlock()
	var lowered []netip.Prefix
	routes := slices.Clone(p.routes)
	for i := range routes {
		if which(routes[i].Prefix) {
			routes[i].Priority = priority
			lowered = append(lowered, routes[i].Prefix)
		}
	}
	if len(lowered) > 0 {
		p.announceAll, p.routes = false, routes
	}
	return lowered
}

// checkRoutes reports what is wrong with routes for this gateway.
func (p *publisher) checkRoutes(routes []Route) error {
	if err := validateRoutes(routes); err != nil {
		return err
	}
	granted := p.self.granted()
	for _, r := range routes {
		if !coveredBy(r.Prefix, granted) {
			return &GrantError{Prefix: r.Prefix, Granted: granted}
		}
	}
	return nil
}
