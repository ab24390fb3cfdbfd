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

	"github.com/planetmesh/planetmesh/overlay/internal/admission/acl"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/enrol"
	"github.com/planetmesh/planetmesh/overlay/internal/admission/membership"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/egress"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/link"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/stream"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/diagnose"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/measure"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/overview"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/simhook"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/wanemu"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/gossip"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/health"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/leaves"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/mtu"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/path"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peerapi"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/peers"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/psk"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/replicate"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/shaping"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/connsync"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/failover"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/introduce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/names"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/router"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/uplink"
	"github.com/planetmesh/planetmesh/overlay/internal/support/loop"
	"github.com/planetmesh/planetmesh/overlay/internal/support/state"
	"github.com/planetmesh/planetmesh/overlay/internal/support/telemetry"
)

// Open starts the gateway that Init or Join made and returns when it is ready
// to talk to peers; it does not wait until one answers, nor until a certificate
// that expired within the last year is renewed. ctx bounds Open alone.
// What Open created is removed again if it returns an error: ErrNoState,
// ErrStateInUse, ErrStateCorrupt, ErrStateExposed, a *GrantError for a route that
// is not granted, ErrUnsupported, an error of the socket (a port in use is
// syscall.EADDRINUSE), os.ErrPermission without the rights to make a TUN device.
func Open(ctx context.Context, cfg Config) (*Mesh, error) {
	defer closeFiles(cfg.Takeover)
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	unlock, err := cfg.Store.Lock()
	if err != nil {
		return nil, err
	}
	m := newMesh(ctx, cfg)
	m.unlock = unlock
	if err := m.open(ctx); err != nil {
		m.fds.Close()
		return nil, errors.Join(publicError(err), unlock())
	}
	m.start()
	return m, nil
}

func newMesh(ctx context.Context, cfg Config) *Mesh {
	m := &Mesh{cfg: cfg, hooks: simhook.FromContext(ctx), started: cfg.Now(), stopped: make(chan struct{}), lans: new(router.LANs)}
	m.trust, m.unrouted = Trust{m}, leaves.NewUnrouted()
	m.hostChanged = loop.NewTrigger()
	_, _ = rand.Read(m.boot[:]) // never fails (crypto/rand)
	return m
}

// open builds the components and applies the first state. Only the device runs yet. Everything that reads the store
// comes before the host is configured, so that a bad state does not disturb a kernel interface that still forwards.
func (m *Mesh) open(ctx context.Context) (err error) {
	last, err := m.load()
	if err != nil {
		return err
	}
	if m.fds, err = openDescriptors(m.cfg); err != nil {
		return err
	}
	previous := m.loadTakeover()
	m.cleanupLastRun()
	var undo []func() error
	defer func() {
		for _, f := range slices.Backward(undo) {
			if err != nil {
				err = errors.Join(err, f())
			}
		}
	}()
	m.datapath, err = router.ChooseDatapath(router.DatapathConfig{
		Want: router.DatapathKind(m.cfg.Datapath), Device: string(m.cfg.Device), Interface: m.cfg.Interface, MTU: m.cfg.MTU,
		Owner: m.self.ID.String(), KeepHost: m.cfg.KeepHost, Virtual: m.cfg.ListenPacket != nil, Simulated: m.hooks.Device != nil,
		Shaping:   m.cfg.Shaping != Shaping{},
		Inherited: m.fds.Has(wgdev.TUNFile),
	})
	if err != nil {
		return err
	}
	undo = append(undo, m.datapath.Undo)
	if m.port, err = m.openPort(ctx); err != nil {
		return err
	}
	undo = append(undo, m.port.Close)
	if err := m.buildTransports(); err != nil {
		return err
	}
	// The interface comes before the host, whose routes and rules go by its name: only the process that has the
	// interface may change them. ChooseDatapath has made that of the kernel's WireGuard already.
	configured, inKernel := make(chan struct{}), m.datapath.Kind == router.DatapathKernel
	if !inKernel {
		if m.device, err = m.openDevice(configured); err != nil {
			return err
		}
		undo = append(undo, m.device.Close)
	}
	if m.host, err = m.openHost(); err != nil {
		return err
	}
	undo = append(undo, func() error { return m.host.Close(false) })
	if inKernel {
		if m.device, err = m.openDevice(configured); err != nil {
			return err
		}
		undo = append(undo, m.device.Close)
	}
	if kernel, ok := m.device.(wgdev.KernelDevice); ok {
		m.host.SetKernelPort(kernel.ListenPort())
	}
	m.buildServices(last)
	if err := m.acl.SetLocal(m.cfg.ACL); err != nil {
		return err
	}
	if previous != nil {
		m.resume(previous)
	}

	if err := m.membership.Resume(); err != nil {
		return err
	}
	m.reconciler.Learn()
	if err := m.publisher.PublishFirst(); err != nil {
		return err
	}
	if m.hooks.Opened != nil {
		m.hooks.Opened(inside{m})
	}
	m.registry.Restore()
	m.registry.LimitSigners(m.cfg.PolicySigners, m.cfg.Strict)
	if m.registry.ExpiredWhileOff() { // only then: a write delays the next, which stores the first peers
		m.saver.Dirty.Fire()
	}
	m.publisher.CheckMembership()
	if err := m.reconciler.ApplyFirst(ctx); err != nil {
		return err
	}
	if previous != nil {
		wgdev.Resume(m.device)
	}
	m.fds.DropUnused()
	close(configured)
	return nil
}

// lastRun is stored state for the components that are built after the host.
type lastRun struct {
	sequence *state.Sequence
	exports  announce.Exports
	drained  bool
}

// load reads the store and checks the configured routes against the certificate.
func (m *Mesh) load() (last lastRun, err error) {
	if m.self, err = state.Load(m.cfg.Store, m.cfg.Now); err != nil {
		return last, err
	}
	if m.self.Certificate().Leaf && m.cfg.Device == DeviceTUN {
		return last, fmt.Errorf("a leaf has no TUN interface; use the device netstack, or a ticket that makes no leaves: %w", ErrUnsupported)
	}
	store := m.self.Store
	m.report = telemetry.New(m.cfg.Logger.With("gateway", m.self.Certificate().Gateway), m.cfg.Now, store)
	if m.registry, err = peers.OpenRegistry(m.self, m.report, m.hooks.Records, events{m}); err != nil {
		return last, err
	}
	m.saver = state.Saver{
		Dirty: m.self.Unsaved(),
		Save:  func() error { return cmp.Or(m.save(), m.self.Checkpoint()) },
		Pause: func() time.Duration { return m.registry.Scale(state.SavePause) },
		Report: func(err error) {
			m.report.WarnIf("save", "records are not stored; after a restart this gateway may not find its peers, or miss a revocation or the newest ACL", err)
		},
	}
	if err := announce.CheckGranted(m.self, recordRoutes(m.cfg.Routes)); err != nil {
		return last, err
	}
	if last.sequence, err = state.OpenSequence(store); err != nil {
		return last, err
	}
	if last.exports, err = announce.LoadExports(m.self, m.cfg.Strict); err != nil {
		return last, err
	}
	last.drained, err = failover.LoadDrained(store)
	return last, err
}

// openPort opens the UDP socket. If any port will do, it prefers that of the last run, which peers, NATs and
// firewalls still know.
func (m *Mesh) openPort(ctx context.Context) (*link.Port, error) {
	m.egress = egress.NewSender()
	cfg := link.Config{
		Mesh: m.self.Mesh,
		Own: link.OwnKeys{
			ID: m.self.ID, Identity: m.self.Certificate().Identity, Boot: m.boot,
			Link: m.self.Keys.Link, WireGuard: m.self.Keys.WireGuard, Agree: m.hooks.Agree,
		},
		Port:         m.cfg.Port,
		ListenPacket: m.cfg.ListenPacket,
		Shared:       m.datapath.Kind == router.DatapathKernel,
		TLS:          true,
		Offload:      m.cfg.Offload.switches(),
		DSCP:         m.cfg.CopyDSCP,
		ECN:          m.cfg.Datapath != DatapathWireGuardGo && m.datapath.Kind != router.DatapathKernel,
		Egress:       m.egress,
		FewSockets:   m.cfg.Device != DeviceTUN,
		Files:        m.fds,
		Logger:       m.report.Log,
	}
	if m.cfg.Device == DeviceNetstack {
		cfg.Overloads = &m.overloads
	}
	if last := m.registry.LastPort(); cfg.Port == 0 && last != 0 {
		again := cfg
		again.Port = last
		if port, err := link.Open(ctx, again); err == nil {
			return port, nil
		}
	}
	return link.Open(ctx, cfg)
}

// buildTransports builds what runs on the UDP port and needs neither host nor device.
func (m *Mesh) buildTransports() (err error) {
	e, log := events{m}, m.report.Log
	m.port.Handle(e)
	m.prober = path.New(path.Config{
		Send: m.port, Keepalive: m.port.SendKeepalive, Measured: m.port.SetRTT, Long: m.port.Long, SendFramed: m.port.SendFramedProbe, SecondPort: e.secondPort,
		Self: m.self.ID, Seed: binary.BigEndian.Uint64(m.self.ID[8:]), Loopback: m.cfg.Device != DeviceTUN,
		MTUSizes: mtu.ProbeSizes(m.cfg.MTU), MTURelayed: mtu.Relayed(m.cfg.MTU) + mtu.Overhead,
		Allowed: e.candidateAllowed, OnChange: e.pathChanged, OnBoot: e.bootSeen, OnObserved: e.observed,
		Metered: m.cfg.Metered, Leaf: m.self.Certificate().Leaf, AwaitUse: m.port.AwaitUse, Untranslated: e.untranslated,
		Logger: log,
	})
	m.prober.SetRules(proberRules(m.cfg.Paths))
	m.port.OnUse(link.Users{Any: e.peerUsed, Long: m.prober.Measure})
	if m.peers, err = peers.OpenTable(m.registry, m.port, m.prober, e); err != nil {
		return err
	}
	m.streams, err = stream.New(stream.Config{
		Conn: m.port.StreamConn(), Identity: m.self.Keys.Identity,
		Introduce: e.introduction, Verify: e.introduced, Enrol: e.enrolment,
		Path: e.streamPath, Proven: m.peers.IsLiveEndpoint, Stopped: e.peerStopped,
		Handlers: map[byte]stream.Handler{
			stream.TypeAntiEntropy: e.antiEntropyStream, stream.TypeGossip: e.gossipStream, stream.TypeAPI: e.apiStream, stream.TypeDirectory: e.directoryStream,
			stream.TypeDNS: e.dnsStream,
		},
		Logger: log,
	})
	if err != nil {
		return err
	}
	crowd := replicate.Crowd{Registry: m.registry, Peers: m.peers}
	m.gossip, err = gossip.New(gossip.Config{
		Self: m.self.ID, Addr: crowd.Addr, Outside: m.registry.OnDemand, Alone: m.self.Certificate().Leaf, Crowd: crowd, Monitored: crowd.Monitored,
		Send: e.SendGossip, Open: e.openGossipStream, OnUser: e.gossipReceived, OnHint: e.memberChanged,
		Logger: log,
	})
	if err != nil {
		return err
	}
	m.api = peerapi.New(peerapi.Config{Self: m.self, Report: m.report, Streams: m.streams, Handler: peerapi.EphemeralFilter{
		Next: e, Self: m.self.ID, Registry: m.registry, Report: m.report, Trusted: m.cfg.TrustEphemeral, Strict: m.cfg.Strict,
	}})
	m.membership, err = membership.Open(membership.Config{
		Self: m.self, Report: m.report, Registry: m.registry, Peers: m.peers, API: m.api, Listener: e,
		Lifetime: m.cfg.CertificateLifetime, Stopped: m.stopped,
	})
	m.enrol = enrol.New(enrol.Config{Self: m.self, Report: m.report, Prober: m.prober, Streams: m.streams, Membership: m.membership})
	return err
}

func (m *Mesh) openHost() (router.Host, error) {
	return router.Open(router.Config{
		Report: m.report, Port: m.port, LANs: m.lans, Listener: events{m}, Map: m.cfg.Map.table(), Distance: m.cfg.Routing.Distance,
		TUN: m.cfg.Device == DeviceTUN, Interface: m.cfg.Interface, KeepHost: m.cfg.KeepHost, Adopt: m.datapath.Adopted,
		Virtual: m.cfg.ListenPacket != nil, LocalAddrs: m.cfg.LocalAddrs, Dir: stateDir(m.cfg.Store), Files: m.fds,
	})
}

// openDevice opens the device. A TUN device forwards nothing until configured is closed, when peers and ACL are in place.
func (m *Mesh) openDevice(configured <-chan struct{}) (wgdev.Device, error) {
	cfg := wgdev.Config{
		Kind:         wgdev.Kind(m.cfg.Device),
		MTU:          m.cfg.MTU,
		Addresses:    []netip.Addr{m.self.Overlay},
		SocketMemory: m.cfg.SocketMemory,
		Overloads:    &m.overloads,
		Bind:         m.port.Bind(),
		Egress:       m.egress,
		ShortBuffers: true,
		Offload:      m.cfg.Offload.switches(),
		PrivateKey:   m.self.Keys.WireGuard,
		EndpointText: m.port.EndpointText,
		Library:      m.cfg.Datapath == DatapathWireGuardGo,
		NoRoute:      m.unrouted.Report,
		Logger:       m.report.Log,
	}
	if m.cfg.Device == DeviceTUN {
		cfg.Name, cfg.ControlSocket, cfg.Files, cfg.Start = m.cfg.Interface, true, m.fds, configured
	}
	if m.hooks.Device != nil {
		return m.hooks.Device(cfg)
	}
	if m.datapath.Kind == router.DatapathKernel {
		return wgdev.OpenKernel(cfg, wgdev.KernelConfig{Owner: m.self.ID.String()})
	}
	return wgdev.Open(cfg)
}

// buildServices builds the remaining components, each after those that it calls.
func (m *Mesh) buildServices(last lastRun) {
	e, cfg, self, report, registry := events{m}, m.cfg, m.self, m.report, m.registry
	presharer, preshares := m.device.(wgdev.Presharer)
	m.discovery = discovery.New(discovery.Config{
		Self: self, Report: report, Registry: registry, Peers: m.peers, Host: m.host, Port: m.port, Prober: m.prober, Device: m.device, Listener: e,
		Endpoints: cfg.Endpoints, Seeds: cfg.Seeds, EndpointNames: cfg.EndpointNames, SeedNames: cfg.SeedNames, LookupHost: cfg.LookupHost,
		PortMapping: cfg.PortMapping == PortMappingAuto, Map: cfg.Map.table(), Virtual: cfg.virtualUnderlay(),
	})
	m.uplinks = uplink.New(uplink.Config{
		Report: report, Registry: registry, Peers: m.peers, Prober: m.prober, Host: m.host, Discovery: m.discovery, KeepHost: cfg.KeepHost,
	})
	m.publisher = announce.New(announce.Config{
		Self: self, Report: report, Registry: registry, Sequence: last.sequence, LANs: m.lans, Host: m.host, Port: m.port, Listener: e,
		Routes: recordRoutes(cfg.Routes), Relay: cfg.Relaying.limits(), Preshares: preshares, Software: cfg.Software, Metered: cfg.Metered,
		CarriesData: cfg.Device != DeviceNone || m.hooks.Device != nil,
		Names:       e.namesDigest,
		Homes:       e.homes,
		HasWarnings: e.hasWarnings,
		Unconfirmed: e.unconfirmed,
		Pools:       e.pools,
		Exports:     last.exports,
		Attached:    cfg.behindAttachment,

		Standalone:      cfg.Device == DeviceNetstack,
		LearnedPriority: cfg.Routing.Priority,
		ECN:             cfg.Datapath != DatapathWireGuardGo,
	})
	m.site = failover.New(failover.Config{
		Self: self, Report: report, Registry: registry, Peers: m.peers, Publisher: m.publisher, LANs: m.lans, Host: m.host, Listener: e,
		Model: e.siteModel, Started: m.started, Drained: last.drained, Redistribute: cfg.Routing.Redistribute, Adopted: m.datapath.Adopted,
	})
	m.introducer = introduce.New(introduce.Config{
		Self: self, Report: report, Registry: registry, Peers: m.peers, Port: m.port, Prober: m.prober, Streams: m.streams,
		Discovery: m.discovery, Publisher: m.publisher, Renewer: m.membership, Listener: e, Boot: m.boot, TLSPort: cfg.Relaying.TLS,
		Admit: e.admit, Attached: e.attached,
	})
	replication := replicate.Config{Self: self, Report: report, Registry: registry, Peers: m.peers, Prober: m.prober, Streams: m.streams, Gossip: m.gossip}
	m.antiEntropy, m.broadcaster = replicate.NewAntiEntropy(replication), replicate.NewBroadcaster(replication)
	m.leaves = leaves.New(leaves.Config{
		Self: self, Report: report, Registry: registry, Peers: m.peers, Prober: m.prober, API: m.api, Publisher: m.publisher, Introducer: m.introducer,
		AntiEntropy: m.antiEntropy, Directory: replicate.NewDirectoryAntiEntropy(replication), Unrouted: m.unrouted, Listener: e, Metered: cfg.Metered,
	})
	meter := acl.NewMeter(report)
	m.reconciler = reconcile.New(reconcile.Config{
		Self: self, Report: report, Registry: registry, Peers: m.peers, Prober: m.prober, Host: m.host, LANs: m.lans, Device: m.device,
		Discovery: m.discovery, Publisher: m.publisher, Listener: e, MTU: cfg.MTU, Adopted: m.datapath.Adopted,
		Accept: engineImports(cfg.Accept, cfg.Imports), Strict: cfg.Strict, ResolverFiles: reconcile.ResolverFiles,
		Exports: m.site.Exports, Called: m.leaves.Called, Learn: cfg.Routing.Learn, Observer: meter,
		Redistribute: cfg.Routing.Redistribute, Map: cfg.Map.table(), AttachedPrefixes: cfg.AttachedPrefixes,
		SNAT: cfg.SNAT, OfferExit: cfg.OfferExit, ExitNode: cfg.ExitNode,
	})
	m.acl = acl.New(acl.Config{
		Self: self, Report: report, Registry: registry, Peers: m.peers, API: m.api, Reconciler: m.reconciler, Membership: m.membership,
		Host: m.host, Meter: meter, Listener: e, Stopped: m.stopped, Strict: cfg.Strict,
	})
	syncing := connsync.Config{Self: self, Report: report, Registry: registry, Peers: m.peers, API: m.api, Routes: m.reconciler, Map: cfg.Map.table()}
	if table, ok := router.ConntrackOf(m.host); ok {
		syncing.Table = table
	}
	m.connsync = connsync.New(syncing)
	resolving := names.Config{
		Self: self, Report: report, Registry: registry, Peers: m.peers, API: m.api, Streams: m.streams, Routes: m.reconciler, Host: m.host, ACL: m.acl,
		Map: cfg.Map.table(), Settings: cfg.Names.settings(), Accept: domainImports(cfg.Accept, cfg.Imports), Strict: cfg.Strict,
		ResolverFile: cfg.resolverFile(), OfferExit: cfg.OfferExit, ExitNode: cfg.ExitNode,
	}
	if self.Certificate().Leaf {
		resolving.Find = func(ctx context.Context, host string) { m.leaves.Find(ctx, host) }
	}
	m.names = names.New(resolving)
	m.psk = psk.New(psk.Config{Self: self, Report: report, Registry: registry, Peers: m.peers, API: m.api, Device: presharer})
	m.shaping = shaping.New(shaping.Config{
		Report: report, Registry: registry, Prober: m.prober, Port: m.port, Egress: m.egress, Queues: wgdev.QueuesOf(m.device),
	}, shaping.Setting(cfg.Shaping))
	m.health = health.New(health.Config{Report: report, Registry: registry, Device: m.device, Prober: m.prober, Keys: m.psk})
	m.wanemu = wanemu.New(wanemu.Config{
		Self: self, Report: report, Registry: registry, Port: m.port, Device: m.device, API: m.api, Reconciler: m.reconciler,
		Allow: cfg.ImpairAllow, Virtual: cfg.ListenPacket != nil,
	})
	measuring := measure.Config{
		Self: self, Report: report, Registry: registry, Peers: m.peers, Port: m.port, Prober: m.prober, API: m.api,
		Reconciler: m.reconciler, ACL: m.acl, WANEmu: m.wanemu, Stopped: m.stopped, MTU: cfg.MTU,
	}
	if cfg.Device == DeviceTUN {
		measuring.Echo = func(ctx context.Context, to netip.Addr) (time.Duration, error) {
			return measure.ICMPEcho(ctx, cfg.Map.ToLAN(to))
		}
	}
	m.measure = measure.New(measuring)
	m.overview = overview.New(overview.Config{Self: self.ID, Report: report, Registry: registry, Peers: m.peers, API: m.api, Changed: e.AnnouncementChanged})
	m.diagnose = diagnose.New(diagnose.Config{
		Self: self, Report: report, Registry: registry, API: m.api, Prober: m.prober, Reconciler: m.reconciler, ACL: m.acl, Host: m.host, Site: m.site,
		Device: m.device, Network: m.ownNetwork(), Map: cfg.Map.table(), Clock: cfg.Now, Started: m.started, Interface: cfg.Interface, MTU: cfg.MTU,
		Probe: m.measure.Probe, KeepHost: cfg.KeepHost,
	})
}
