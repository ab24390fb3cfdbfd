package overlay

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"

	"github.com/planetmesh/planetmesh/overlay/internal/engine"
	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/record"
	"github.com/planetmesh/planetmesh/overlay/internal/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/via"
	"github.com/planetmesh/planetmesh/overlay/internal/wgdev"
)

// connect lets every part hear of the facts that others find out. This is the only
// place that knows who acts on what.
func (p *parts) connect() {
	rewrite, reapply, restore := func() { wake(p.publisher.republish) }, func() { wake(p.control.dirty) }, func() { wake(p.saver.unsaved) }
	newcomer := func() { wake(p.entropy.newcomer) }

	p.connectRecords(reapply, restore)
	p.connectRoster(reapply, restore, rewrite, newcomer)
	p.connectOwn(reapply, rewrite)

	p.entropy.answers, p.entropy.knows, p.entropy.dial = p.reaches, p.roster.knows, p.stream(stream.TypeAntiEntropy)

	p.names.trouble, p.names.lacksIPv4, p.names.moved = p.roster.missesSomebody, p.where.lacksIPv4, rewrite
	p.names.translated = func() {
		for _, r := range p.registry.book.All() {
			p.where.list(r)
		}
	}

	i := p.introducer
	i.own, i.dial, i.seeded, i.ways, i.started = p.publisher.own, p.streams.Introduce, p.names.changed, p.where.waysTo, newcomer
	i.seeds = func() []netip.AddrPort { return slices.DeleteFunc(p.where.seeds(), p.where.isOwn) }
	i.answered = func(ctx context.Context, id GatewayID) { // the first exchange of records follows at once
		if err := p.entropy.reconcile(ctx, id); err != nil {
			p.log.Debug("first exchange did not succeed", "peer", id.Short(), "err", err)
		}
		p.gossip.Join([]GatewayID{id})
	}

	p.tls.meet = func(ctx context.Context, ways []via.Way) { introduceEach(ctx, ways, i.introduce) }
	p.port.Handle(handler{p})
	p.port.OnUse(link.Users{Any: p.used, Long: p.prover.Measure})
	p.api.dial = p.stream(stream.TypeAPI)
	measure := &measurer{pings: p.pings, mtu: p.cfg.MTU, path: p.control.path, needMTU: p.port.NeedMTU, permits: p.impairer.permits}
	p.api.ops = map[string]apiOperation{
		opRow: p.survey.row, opHosts: p.survey.hosts, opRenew: p.courier.answerRenewal, opWidened: p.courier.answerWidened,
		opImpair: p.impairer.answer, opMeasure: measure.answer,
		opEncapsulate: p.quantum.answerEncapsulate, opPreshare: p.quantum.answerPreshare,
		opRotate: p.courier.answerRenewal, opPolicy: p.policies.answerPolicy, opVerdict: p.policies.answerVerdict,
		opLedger: p.fellows.answerLedger, opLeave: p.fellows.answerLeave, opCandidate: p.trust.answerCandidate, opAppoint: p.trust.answerAppoint,
	}
}

// connectRecords says what follows from records.
func (p *parts) connectRecords(reapply, restore func()) {
	p.registry.accepted = func(r *record.Record) {
		if r.ID == p.self.id {
			return
		}
		if p.hooks.Accepted != nil {
			p.hooks.Accepted(r)
		}
		p.roster.set(r)
		if r.Issues {
			wake(p.fellows.stale)
		}
		if r.Policy != (trust.PolicyStamp{}) {
			wake(p.policies.stale)
		}
		if r.Chain.Certificate.Gateway == p.self.certificate().Gateway {
			p.publisher.lookAtPlace()
		}
		reapply()
		restore()
	}
	p.registry.news = p.news.passOn
	p.registry.ownAhead = p.publisher.ownAhead
	p.registry.revoked = func(raws [][]byte) {
		p.news.revoked(raws)
		p.publisher.lookAtPlace()
		wake(p.fellows.stale)
	}
	p.registry.gone = func(id GatewayID) {
		if r, kept := p.registry.book.Get(id); kept && p.roster.knows(id) { // the record of one that expired is not
			c := r.Chain.Certificate
			p.log.Warn("gateway was removed from the mesh", "peer", c.Gateway, "site", c.Site)
			p.events.emit(Event{Kind: EventRemoved, Gateway: c.Gateway, Site: c.Site, Text: "its certificate is revoked"})
		}
		p.roster.forget(id)
		restore()
	}
}

// connectRoster says what follows from how things stand with other gateways.
func (p *parts) connectRoster(reapply, restore, rewrite, newcomer func()) {
	r := p.roster
	r.port, r.prover, r.inDevice = p.port, p.prover, p.control.knows
	r.lines = p.where.lines
	r.changed, r.moved, r.placed, r.met, r.listed = reapply, restore, rewrite, newcomer, p.where.list
	r.faded = p.control.pace.putOff
	r.gone = func(id GatewayID) {
		p.where.forget(id)
		p.streams.Disconnect(id)
		p.entropy.forget(id)
		p.quantum.forget(id)
	}
	r.turned = func(id GatewayID, alive bool) {
		if p.hooks.Reachable != nil {
			p.hooks.Reachable(id, alive)
		}
		if !alive {
			p.news.suspect(id)
			wake(p.silenced)
		}
	}
	r.restarted = func(id GatewayID, key trust.ExchangeKey) {
		p.quantum.forget(id)
		if err := p.control.device.Restart(key); err != nil && !errors.Is(err, wgdev.ErrNoPeer) {
			p.log.Debug("session of a restarted peer not renewed", "peer", id.Short(), "err", err)
		}
	}
}

// connectOwn says what follows from what this gateway is and has.
func (p *parts) connectOwn(reapply, rewrite func()) {
	o := p.publisher
	o.tls = p.tls.announced
	o.rerouted, o.spread, o.endpoints, o.relay = reapply, p.news.record, p.where.endpoints, p.port.Relay
	o.announced = func(routes []Route) []record.Route {
		var out []record.Route
		for _, r := range routes {
			out = append(out, record.Route{Prefix: r.Prefix, Priority: p.lans.priority(r)})
		}
		return p.control.host.with(out)
	}
	p.courier.answers, p.courier.path, p.courier.pass, p.courier.exhausted = p.roster.answers, p.pathTo, p.streams.Enrol, o.exhausted
	p.overview.protects = p.quantum.protects
	p.policies.owner = p.control.owner
	p.policies.changed = func() {
		reapply()
		rewrite()
	}
	p.courier.consult, p.courier.noted = p.fellows.pull, p.fellows.changed
	p.courier.renewed = func(before []netip.Prefix) error {
		o.regranted(before)
		o.lookAtPlace()
		wake(p.policies.stale)
		return o.publish()
	}
	p.where.bent = func() {
		p.port.ClearSources()
		reapply() // more prefixes may be routed into the mesh now
	}
	p.where.mapper, p.overview.mapping = p.where.newMapper(rewrite), p.where.mapping
	p.where.moved, p.overview.nat = p.prover.Moved, p.where.nat
	p.siblings.send, p.siblings.tell = p.gossipOut, p.entropy.deliver
	p.siblings.left = func() {
		if h, ok := p.control.host.(*kernelHost); ok {
			h.own.set(nil) // others lead to this host from now on
		}
	}
	p.control.path, p.control.watch, p.control.moved, p.control.shifted = p.impairer.narrowed(p.prover.Path), p.prover.Watch, p.port.ClearSources, rewrite
	p.control.guard = p.prover.Guard
	p.control.done = func(d engine.Desired) {
		wake(p.impairer.stale)
		if p.hooks.Applied != nil {
			p.hooks.Applied(d)
		}
	}
}

func (p *parts) hostWires() hostWires {
	return hostWires{
		port: p.port.LocalPort(), hopped: p.port.Narrow, lans: p.lans, rank: p.siblings.rank,
		changed: p.control.hostChanged, shifted: p.control.shifted,
	}
}

// used hears of the first packet to a gateway after each probe.
func (p *parts) used(id GatewayID) {
	p.prover.Used(id)
	p.control.used(id)
}

// pathTo is where streams to a peer go.
func (p *parts) pathTo(id GatewayID) (via.Way, bool) {
	path, ok := p.prover.Path(id)
	return path.Way, ok
}

// reaches reports whether a gateway answers probes.
func (p *parts) reaches(id GatewayID) bool {
	way, ok := p.prover.Path(id)
	return ok && way.Alive
}

// stream opens streams of one kind.
func (p *parts) stream(kind byte) func(context.Context, GatewayID) (net.Conn, error) {
	return func(ctx context.Context, peer GatewayID) (net.Conn, error) {
		return p.streams.OpenStream(ctx, peer, kind)
	}
}

// openPort opens the socket. Where any port will do it is that of the run before, if it
// is free: the others find this gateway there at once, and so do its entries in NATs and
// firewalls.
func (p *parts) openPort(ctx context.Context) (*link.Port, error) {
	cfg := link.Config{
		Mesh: p.self.mesh,
		Own: link.OwnKeys{
			ID:        p.self.id,
			Identity:  p.self.certificate().Identity,
			Boot:      p.boot,
			Link:      p.self.keys.link,
			WireGuard: p.self.keys.wireguard,
			Agree:     p.hooks.Agree,
		},
		Port:         p.cfg.Port,
		ListenPacket: p.cfg.ListenPacket,
		Shared:       p.datapath.kind == DatapathKernel,
		TLS:          true,
		Logger:       p.log,
	}
	if last := p.registry.lastPort(); cfg.Port == 0 && last != 0 {
		again := cfg
		again.Port = last
		if port, err := link.Open(ctx, again); err == nil {
			return port, nil
		}
	}
	return link.Open(ctx, cfg)
}

// handler gives what the port receives to those whom it is for.
type handler struct{ p *parts }

func (h handler) Probe(from via.Way, peer trust.GatewayID, p link.Probe) bool {
	if h.p.pings.answered(peer, p.Challenge) {
		return true
	}
	if !h.p.prover.Reply(from, peer, p.Challenge, p.Boot, p.Observed) {
		return false
	}
	h.p.roster.keyProven(peer, p.WireGuard)
	return true
}

func (h handler) Heard(peer trust.GatewayID, boot trust.BootID) { h.p.prover.Heard(peer, boot) }

// Came tells the prover where a probe of a peer came from: it may have moved.
func (h handler) Came(peer GatewayID, from via.Way) { h.p.prover.Came(peer, from) }

func (h handler) Gossip(peer trust.GatewayID, _ trust.BootID, b []byte) { h.p.gossipIn(peer, b) }

// gossipIn gives memberlist what a peer sent.
func (p *parts) gossipIn(peer GatewayID, b []byte) {
	if p.hooks.GossipIn == nil {
		p.gossip.Packet(peer, b)
		return
	}
	for _, other := range p.hooks.GossipIn(peer, b) {
		p.gossip.Packet(peer, other)
	}
}

// gossipOut sends what memberlist wants to say to a peer.
func (p *parts) gossipOut(peer GatewayID, b []byte) error {
	if p.hooks.GossipOut == nil {
		return p.port.SendGossip(peer, b)
	}
	for _, other := range p.hooks.GossipOut(peer, b) {
		if err := p.port.SendGossip(peer, other); err != nil {
			return err
		}
	}
	return nil
}
