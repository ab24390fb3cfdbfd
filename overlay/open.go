package overlay

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"github.com/planetmesh/planetmesh/overlay/internal/gossip"
	"github.com/planetmesh/planetmesh/overlay/internal/link"
	"github.com/planetmesh/planetmesh/overlay/internal/path"
	"github.com/planetmesh/planetmesh/overlay/internal/seam"
	"github.com/planetmesh/planetmesh/overlay/internal/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/trust"
	"github.com/planetmesh/planetmesh/overlay/internal/wgdev"
)

// parts are what a running gateway consists of (docs/architecture.md). Each has its own
// state and lock, and asks only those above it in this list. What it finds out it tells
// through callbacks, which connect sets; no part calls one under its lock.
type parts struct {
	*board
	cfg     Config
	hooks   *seam.Hooks
	boot    trust.BootID
	started time.Time
	stopped chan struct{} // closed when the mesh has ended

	silenced chan struct{} // capacity 1: a gateway ceased to answer

	datapath datapath

	self       *self
	registry   *registry
	roster     *roster
	names      *names
	lans       *lanWatch
	where      *whereabouts
	publisher  *publisher
	siblings   *siblings
	control    *control
	entropy    *entropy
	news       *news
	introducer *introducer
	knocker    *knocker
	tls        *overTLS
	api        *peerAPI
	courier    *courier
	fellows    *fellows
	trust      *Trust
	policies   *policies
	quantum    *quantum
	pings      *pings
	survey     *survey
	impairer   *impairer
	overview   *overview
	dialler    *dialler
	saver      *saver
	auditSaver *saver // apart: no record may wait for the pause after an event

	port    *link.Port
	prover  *path.Prover
	streams *stream.Transport
	gossip  *gossip.Gossip
}

// open builds every part. Nothing runs yet, except the device.
func open(ctx context.Context, cfg Config) (_ *Mesh, err error) {
	m := &Mesh{parts: parts{
		board: newBoard(cfg), cfg: cfg, hooks: seam.FromContext(ctx), started: cfg.Now(), stopped: make(chan struct{}),
		silenced: make(chan struct{}, 1),
	}}
	if _, err := rand.Read(m.boot[:]); err != nil {
		return nil, err
	}
	if err := m.load(); err != nil {
		return nil, err
	}
	var undo []func() error
	defer func() {
		if err == nil {
			return
		}
		for _, f := range slices.Backward(undo) {
			err = errors.Join(err, f())
		}
	}()
	if m.datapath, err = chooseDatapath(cfg, m.self.id.String(), m.hooks.Device != nil); err != nil {
		return nil, err
	}
	undo = append(undo, m.datapath.undo)
	if m.port, err = m.openPort(ctx); err != nil {
		return nil, err
	}
	undo = append(undo, m.port.Close)
	if err := m.build(); err != nil {
		return nil, err
	}
	m.connect()
	host, err := openHost(m.board, cfg, m.hostWires(), m.datapath.found)
	if err != nil {
		return nil, err
	}
	m.control.host, m.where.host = host, host
	undo = append(undo, func() error { return host.close(false) })
	if m.control.device, err = m.openDevice(); err != nil {
		return nil, err
	}
	undo = append(undo, m.control.device.Close)
	if h, ok := host.(*kernelHost); ok {
		h.inner.of(m.control.device)
	}
	m.quantum.device, m.publisher.preshares = m.control.device.(wgdev.Presharer)
	if m.datapath.found {
		m.control.heritage = newHeritage(m.control.device)
	}
	if err := m.courier.renewEarly(); err != nil {
		return nil, err
	}
	if err := m.publisher.publishFirst(); err != nil {
		return nil, err
	}
	if m.hooks.Opened != nil {
		m.hooks.Opened(inside{m})
	}
	m.registry.load()
	m.publisher.lookAtPlace()
	return m, m.control.applyFirst(ctx)
}

// load makes the parts that go on with what an earlier run has stored.
func (p *parts) load() (err error) {
	if p.self, err = loadSelf(p.cfg.Store, p.cfg.Now); err != nil {
		return err
	}
	p.self.seeds = append(slices.Clone(p.cfg.Seeds), p.self.seeds...)
	p.log = p.log.With("gateway", p.self.certificate().Gateway)
	if p.registry, err = openRegistry(p.board, p.self); err != nil {
		return err
	}
	p.registry.book.Share(p.hooks.Records)
	if p.roster, err = openRoster(p.registry); err != nil {
		return err
	}
	p.publisher, err = openPublisher(p.registry, p.cfg)
	return err
}

// build makes all others, but for host and device.
func (p *parts) build() (err error) {
	b, s, g, r := p.board, p.self, p.registry, p.roster
	p.names, p.lans = newNames(b, p.cfg), new(lanWatch)
	p.prover = path.New(path.Config{
		Send: p.port, KeepOpen: p.port.KeepOpen, Self: s.id, Seed: binary.BigEndian.Uint64(s.id[8:]),
		Allowed: func(c path.Candidate) bool {
			return p.where.rules().usable(c.Way.Addr(), c.Source == path.Proven || c.Source == path.Configured)
		},
		Loopback: p.cfg.Device != DeviceTUN,
		OnChange: func(id GatewayID, way path.Path, ok bool) {
			r.pathChanged(id, way, ok)
			if way.Watched && !way.Steady {
				wake(p.control.pace.haste)
			}
			if way.Watched && !way.Alive {
				p.siblings.lost(id)
			}
			if way.Alive || !ok {
				r.back(id)
			}
		},
		OnBoot: func(id GatewayID, boot trust.BootID) {
			r.bootSeen(id, boot)
			r.back(id)
		},
		OnObserved: r.observedAt,
		MTUSizes:   mtuSizes(p.cfg.MTU),
		MTURelayed: relayedMTU(p.cfg.MTU) + wireGuardOverhead,
		Long:       p.port.Long,
		Logger:     p.log,
	})
	p.where = &whereabouts{board: b, self: s, registry: g, roster: r, names: p.names, cfg: p.cfg, port: p.port.LocalPort(), prober: p.prover, line: p.port.Line}
	p.siblings = &siblings{board: b, self: s, registry: g, roster: r, publisher: p.publisher, lans: p.lans, started: p.started, gone: make(chan GatewayID, witnessed)}
	if err := p.siblings.recall(); err != nil {
		return err
	}
	p.control = &control{
		board: b, self: s, registry: g, roster: r, publisher: p.publisher, where: p.where, lans: p.lans,
		mtu: p.cfg.MTU, pace: newPace(), dirty: make(chan struct{}, 1), accept: slices.Clone(p.cfg.Accept),
	}
	p.entropy = newEntropy(g)
	p.introducer = &introducer{board: b, self: s, registry: g, roster: r, boot: p.boot}
	p.api = &peerAPI{board: b}
	p.courier = &courier{board: b, self: s, registry: g, api: p.api}
	p.fellows = &fellows{courier: p.courier, lifetime: p.cfg.CertificateLifetime, stale: make(chan struct{}, 1)}
	p.quantum = &quantum{board: b, registry: g, api: p.api, answers: r.answers, pacts: make(map[GatewayID]*pact)}
	p.policies = &policies{courier: p.courier, stale: make(chan struct{}, 1)}
	p.trust = &Trust{fellows: p.fellows, policies: p.policies, endpoints: p.where.endpoints, rotation: &rotation{done: make(chan struct{}, 1)}, stopped: p.stopped, tell: p.entropy.deliver}
	if i, err := loadIssuer(p.cfg.Store, s.root); err != nil {
		return err
	} else if i != nil {
		p.fellows.install(i)
	}
	p.streams, err = stream.New(stream.Config{
		Conn:      p.port.StreamConn(),
		Identity:  s.keys.identity,
		Introduce: p.introducer.greeting,
		Verify:    p.introducer.greeted,
		Way:       p.pathTo,
		Proven:    r.isProven,
		Enrol:     p.courier.enrol,
		Stopped:   r.stopped,
		Handlers: map[byte]stream.Handler{
			stream.TypeAntiEntropy: func(_ context.Context, peer GatewayID, s stream.Stream) { p.entropy.serve(peer, s) },
			stream.TypeGossip:      func(ctx context.Context, peer GatewayID, s stream.Stream) { p.gossip.Stream(ctx, peer, s) },
			stream.TypeAPI:         func(ctx context.Context, peer GatewayID, s stream.Stream) { p.api.serve(ctx, peer, s) },
		},
		Logger: p.log,
	})
	if err != nil {
		return err
	}
	p.news = &news{board: b, registry: g, roster: r, prober: p.prover, bulk: rate.NewLimiter(bulkRate, bulkBurst)}
	p.gossip, err = gossip.New(gossip.Config{
		Self:   s.id,
		Addr:   g.overlayAddr,
		Send:   p.gossipOut,
		Open:   p.stream(stream.TypeGossip),
		Crowd:  p.news,
		OnUser: p.news.heard,
		OnHint: func(peer GatewayID, _ bool) { p.prover.Kick(peer) },
		Logger: p.log,
	})
	p.news.gossip = p.gossip
	p.knocker = &knocker{board: b, registry: g, prober: p.prover, asked: p.port.Asked, dial: p.streams.Introduce}
	p.tls = &overTLS{
		board: b, port: p.port, registry: g, roster: r, where: p.where, cutOff: p.prover.CutOff,
		listen: p.cfg.Relaying.TLS, relays: func() bool { return p.cfg.Relaying.limits(s.certificate()) != nil },
		changed: func() { wake(p.publisher.republish) },
	}
	p.pings = &pings{self: s, registry: g, path: p.prover.Path, shown: p.roster.shown, send: p.port.SendProbe, echo: noEcho, stopped: p.stopped, open: make(map[[16]byte]pending)}
	if p.cfg.Device == DeviceTUN {
		p.pings.echo = echo
	}
	p.survey = &survey{self: s, registry: g, api: p.api, path: p.prover.Path, echo: p.pings.echo, routes: p.control.carried}
	p.impairer = &impairer{
		board: b, registry: g, control: p.control, port: p.port, virtual: p.cfg.ListenPacket != nil,
		stale: make(chan struct{}, 1), allow: slices.Clone(p.cfg.ImpairAllow),
	}
	p.overview = &overview{
		board: b, cfg: p.cfg, datapath: p.datapath, self: s, registry: g, roster: r, publisher: p.publisher, control: p.control,
		started: p.started, issuing: func() bool { return p.courier.issuer() != nil }, port: p.port, prover: p.prover, streams: p.streams, gossip: p.gossip,
	}
	p.dialler = &dialler{
		board: b, self: s, registry: g, roster: r, publisher: p.publisher, control: p.control, overview: p.overview, stopped: p.stopped,
	}
	p.saver = &saver{
		board: b, unsaved: make(chan struct{}, 1), stores: []func() error{g.save, r.save, s.saveTime},
		paced: g.paced, cause: "save", harm: "records are not stored; after a restart this gateway may not find the others",
	}
	p.auditSaver = &saver{
		board: b, unsaved: make(chan struct{}, 1), stores: []func() error{b.events.audit.save},
		cause: "save audit", harm: "events are not stored",
	}
	b.openAudit(p.cfg.Store, func() { wake(p.auditSaver.unsaved) })
	return err
}

// openDevice makes what carries the packets.
func (p *parts) openDevice() (wgdev.Device, error) {
	cfg := wgdev.Config{
		Kind:         wgdev.Kind(p.cfg.Device),
		MTU:          p.cfg.MTU,
		Addresses:    []netip.Addr{p.self.overlay},
		Bind:         p.port.Bind(),
		PrivateKey:   p.self.keys.wireguard,
		EndpointText: p.port.EndpointText,
		Library:      p.cfg.Datapath == DatapathWireGuardGo,
		Logger:       p.log,
	}
	if p.cfg.Device == DeviceTUN {
		cfg.Name, cfg.ControlSocket = p.cfg.Interface, true
	}
	if p.hooks.Device != nil {
		return p.hooks.Device(cfg)
	}
	if p.datapath.kind == DatapathKernel {
		return wgdev.OpenKernel(cfg, wgdev.KernelConfig{Owner: p.self.id.String()})
	}
	return wgdev.Open(cfg)
}

// start runs every part in one group: the first to end with an error ends all.
func (m *Mesh) start() {
	ctx, stop := context.WithCancel(context.Background())
	m.stop = stop
	group, ctx := errgroup.WithContext(ctx)
	for _, part := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"port", m.port.Run},
		{"paths", m.prover.Run},
		{"streams", m.streams.Run},
		{"gossip", m.gossip.Run},
		{"host", m.control.host.watch},
		{"device", m.watchDevice},
		{"control", m.control.run},
		{"publish", m.publisher.run},
		{"save", m.saver.run},
		{"save audit", m.auditSaver.run},
		{"entropy", m.entropy.run},
		{"names", m.names.run},
		{"introduce", m.introducer.run},
		{"reconsider", m.where.run},
		{"port mapping", m.where.keepMapped},
		{"wake", m.wakeUp},
		{"knock", m.knocker.run},
		{"take TLS", m.tls.serve},
		{"introduce over TLS", m.tls.introduce},
		{"detour", m.detour},
		{"leave", m.siblings.run},
		{"witness", m.siblings.witness},
		{"rejoin", m.news.rejoinLoop},
		{"ripen", m.registry.ripenLoop},
		{"impair", m.impairer.run},
		{"fellows", m.fellows.run},
		{"policy", m.policies.run},
		{"quantum", m.quantum.run},
		{"rotate", m.trust.rotation.run},
		{"upkeep", m.upkeep},
	} {
		group.Go(func() error {
			if err := part.run(ctx); err != nil && ctx.Err() == nil {
				return fmt.Errorf("%s: %w", part.name, err)
			}
			return nil
		})
	}
	// Ends when every part has ended; Close and Wait wait for it.
	go func() {
		err := group.Wait()
		stop()
		m.finish(err)
	}()
}

// finish undoes everything in reverse order and wakes Wait.
func (m *Mesh) finish(cause error) {
	errs := []error{cause}
	if cause != nil {
		m.restarts.Store(true) // whoever runs it starts it again
	}
	if err := errors.Join(m.saver.save(), m.auditSaver.save()); err != nil {
		errs = append(errs, fmt.Errorf("save state: %w", err))
	}
	if next := m.trust.rotation.record.Load(); next != nil {
		m.siblings.tellAll(*next, 0)
	}
	errs = append(errs, m.control.device.Close(), m.control.host.close(m.restarts.Load()), m.port.Close(), m.unlock())
	m.events.close()
	m.err = errors.Join(errs...)
	close(m.stopped)
}

// watchDevice ends the mesh if its device ends by itself: somebody deleted the
// interface.
func (p *parts) watchDevice(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-p.control.device.Done():
		return cmp.Or(p.control.device.Err(), wgdev.ErrClosed)
	}
}

// detour looks for ways around uplinks behind which gateways do not answer, if this
// gateway has a host.
func (p *parts) detour(ctx context.Context) error {
	h, ok := p.control.host.(*kernelHost)
	if !ok {
		return nil
	}
	return newDetours(h, p.where, p.prover).run(ctx, p.silenced)
}

// wakeUp makes up for the time that this machine has slept.
func (p *parts) wakeUp(ctx context.Context) error {
	watchSleep(ctx, func() time.Time { return time.Now().Round(0) }, func(slept time.Duration) {
		p.log.Info("this machine has slept, or its clock was set", "dur", slept.Round(time.Second))
		p.prover.Moved()
		if slept < sessionSleep {
			return
		}
		for key, s := range p.control.device.Stats() {
			if !s.LastHandshake.IsZero() {
				_ = p.control.device.Restart(key) // it is gone, or all is over
			}
		}
	})
	return nil
}

// upkeep drops expired records, renews the own certificate, and reminds others of
// wider ones.
func (p *parts) upkeep(ctx context.Context) error {
	noted := make(map[string]uint64)
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(upkeepInterval):
		}
		p.noteFloods(noted, p.streams.Counters(), p.gossip.Counters())
		p.registry.expire()
		p.publisher.lookAtPlace()
		wake(p.control.dirty)
		p.courier.renewIfDue(ctx)
		p.courier.remind(ctx)
	}
}
