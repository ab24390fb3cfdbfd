package core

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/planetmesh/planetmesh/overlay/internal/admission/acl"
	"github.com/planetmesh/planetmesh/overlay/internal/datapath/wgdev"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/diagnose"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/measure"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/overview"
	"github.com/planetmesh/planetmesh/overlay/internal/diagnosis/wanemu"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/health"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/leaves"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/psk"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/replicas"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/replicate"
	"github.com/planetmesh/planetmesh/overlay/internal/peering/shaping"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/announce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/connsync"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/discovery"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/failover"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/introduce"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/names"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/reconcile"
	"github.com/planetmesh/planetmesh/overlay/internal/routing/uplink"
)

// buildServices builds the components that remain after the port, its transports, the device and the host are open.
// It starts none of them.
//
// Each component is built after the components that it calls directly. To call a component that is built later, it gets
// e or a method of e, which looks that component up in the Mesh at the time of the call.
func (m *Mesh) buildServices(last lastRun) {
	e := events{m}
	m.buildDiscovery(e)
	m.buildAnnouncement(e, last)
	m.buildReplication(e, last)
	m.buildTeardown()
	m.buildControlLoop(e)
	m.buildConnSync()
	m.buildDNS()
	m.buildSessionServices()
	m.buildMeasurement()
	m.buildDiagnosis(e)
}

// buildDiscovery builds endpoint discovery and multi-WAN failover.
func (m *Mesh) buildDiscovery(e events) {
	m.discovery = discovery.New(discovery.Config{
		Self:            m.self,
		Report:          m.report,
		Activity:        m.activity,
		Registry:        m.registry,
		Revocations:     m.db.Revocations,
		Peers:           m.peers,
		Host:            m.host,
		Port:            m.port,
		Prober:          m.prober,
		Device:          m.device,
		Listener:        e,
		Endpoints:       m.cfg.Endpoints,
		Seeds:           m.cfg.Seeds,
		EndpointNames:   m.cfg.EndpointNames,
		SeedNames:       m.cfg.SeedNames,
		LookupHost:      m.cfg.LookupHost,
		OutsideResolver: m.hooks.OutsideResolver,
		Upstream:        e.upstream,
		NewMapper:       m.platform.portMapper(m),
		Map:             m.cfg.Map,
		Virtual:         m.cfg.virtualUnderlay(),
		HostSocket:      m.cfg.ListenPacket == nil,
	})
	m.uplinks = uplink.New(uplink.Config{
		Neighbours: m.platform.network(m).Neighbours,

		Report:    m.report,
		Activity:  m.activity,
		Registry:  m.registry,
		Peers:     m.peers,
		Prober:    m.prober,
		Host:      m.host,
		Discovery: m.discovery,
	})
}

// buildAnnouncement builds the publisher of this gateway's record, and the failover between the gateways of the site.
func (m *Mesh) buildAnnouncement(e events, last lastRun) {
	m.publisher = announce.New(announce.Config{
		Self:        m.self,
		Report:      m.report,
		Registry:    m.registry,
		Revocations: m.db.Revocations,
		Signers:     m.db.Signers,
		PeerKeys:    m.db.PeerKeys,
		Policies:    m.db.Policies,
		Sequence:    last.sequence,
		Stale:       m.recordStale,
		LANs:        m.lans,
		Host:        m.host,
		Port:        m.port,
		Listener:    e,
		Routes:      slices.Clone(m.cfg.Routes),
		Relay:       m.cfg.Relaying.limits(),
		Preshares:   m.presharer() != nil,
		Software:    m.cfg.Software,
		Metered:     m.cfg.Metered,
		CarriesData: m.cfg.Device != DeviceNone || m.hooks.Device != nil,
		Names:       e.namesDigest,
		Homes:       e.homes,
		Reachable:   m.discovery.Reachable,
		HasWarnings: e.hasWarnings,
		Unconfirmed: e.unconfirmed,
		Pools:       e.pools,
		Exports:     last.exports,
		Attached:    m.cfg.behindAttachment,

		EndpointNames:   m.cfg.EndpointNames,
		Standalone:      m.cfg.Device == DeviceNetstack,
		LearnedPriority: m.cfg.Routing.Priority,
		ECN:             m.cfg.Datapath != DatapathWireGuardGo,
		AES:             m.acceptsAES(),
		Boot:            m.boot,
	})
	m.site = failover.New(failover.Config{
		Self:         m.self,
		Report:       m.report,
		Registry:     m.registry,
		Revocations:  m.db.Revocations,
		Peers:        m.peers,
		Publisher:    m.publisher,
		LANs:         m.lans,
		Host:         m.host,
		Listener:     e,
		Model:        e.siteModel,
		Started:      m.started,
		Drained:      last.drained,
		Redistribute: m.cfg.Routing.Redistribute,
		Adopted:      m.datapath.Adopted,
	})
}

// buildReplication builds the components that exchange records with peers and leaves. It also builds the failover
// between replicas, which are interchangeable members under one name.
func (m *Mesh) buildReplication(e events, last lastRun) {
	m.introducer = introduce.New(introduce.Config{
		Self:           m.self,
		Control:        m.control,
		Report:         m.report,
		Activity:       m.activity,
		Registry:       m.registry,
		Revocations:    m.db.Revocations,
		Peers:          m.peers,
		Port:           m.port,
		Prober:         m.prober,
		Streams:        m.streams,
		Discovery:      m.discovery,
		Publisher:      m.publisher,
		Renewer:        m.membership,
		Listener:       e,
		Boot:           m.boot,
		TLSPort:        m.cfg.Relaying.TLS,
		Admit:          e.admit,
		HasHomeGateway: e.attached,
		Awaited:        m.membership.Awaited,
		LastOwn:        last.record,
	})
	replication := replicate.Config{
		Control:     m.control,
		Self:        m.self,
		Report:      m.report,
		Activity:    m.activity,
		Registry:    m.registry,
		Revocations: m.db.Revocations,
		Signers:     m.db.Signers,
		Peers:       m.peers,
		Prober:      m.prober,
		Streams:     m.streams,
		API:         m.api,
		Gossip:      m.gossip,
	}
	m.antiEntropy = replicate.NewAntiEntropy(replication)
	replication.Exchanges = m.antiEntropy
	m.broadcaster = replicate.NewBroadcaster(replication)
	m.leaves = leaves.New(leaves.Config{
		Self:        m.self,
		Report:      m.report,
		Registry:    m.registry,
		Revocations: m.db.Revocations,
		Peers:       m.peers,
		Prober:      m.prober,
		API:         m.api,
		Publisher:   m.publisher,
		Introducer:  m.introducer,
		AntiEntropy: m.antiEntropy,
		Directory:   replicate.NewDirectoryAntiEntropy(replication),
		Unrouted:    m.unrouted,
		Listener:    e,
		Metered:     m.cfg.Metered,
	})
	watched := replicas.Config{Report: m.report, Leaves: m.leaves, Prober: m.prober, Named: m.membersNamed}
	// The check keeps a nil pointer out of the interface field.
	if stack := m.device.Netstack(); stack != nil {
		watched.Stack = stack
	}
	m.replicas = replicas.New(watched)
}

// buildControlLoop builds the ACL service and the reconciler, which applies peers, routes and rules to the device and the host.
func (m *Mesh) buildControlLoop(e events) {
	meter := acl.NewMeter(m.report)
	m.reconciler = reconcile.New(reconcile.Config{
		Self:                 m.self,
		Report:               m.report,
		Activity:             m.activity,
		Registry:             m.registry,
		Revocations:          m.db.Revocations,
		Policies:             m.db.Policies,
		Peers:                m.peers,
		Prober:               m.prober,
		Host:                 m.host,
		LANs:                 m.lans,
		Device:               m.device,
		Discovery:            m.discovery,
		Publisher:            m.publisher,
		Listener:             e,
		MTU:                  m.cfg.MTU,
		Adopted:              m.datapath.Adopted,
		Accept:               routeImports(m.Settings().Imports),
		Strict:               m.cfg.Strict,
		ResolverFiles:        reconcile.ResolverFiles,
		Exports:              m.site.Exports,
		PeerRequestedSession: m.leaves.Called,
		Learn:                m.cfg.Routing.Learn,
		Observer:             meter,
		Redistribute:         m.cfg.Routing.Redistribute,
		Map:                  m.cfg.Map,
		AttachedPrefixes:     m.cfg.AttachedPrefixes,
		SNAT:                 m.cfg.SNAT,
		OfferExit:            m.cfg.OfferExit,
		ExitNodes:            m.cfg.exitNodes(),
		ExitNetworks:         slices.Clone(m.cfg.ExitNetworks),
		Debounce:             m.hooks.Debounce,
	})
	m.acl = acl.New(acl.Config{
		Self:             m.self,
		Report:           m.report,
		Registry:         m.registry,
		Revocations:      m.db.Revocations,
		Signers:          m.db.Signers,
		Policies:         m.db.Policies,
		Peers:            m.peers,
		API:              m.api,
		Reconciler:       m.reconciler,
		Membership:       m.membership,
		Host:             m.host,
		Meter:            meter,
		Acknowledgements: m.broadcaster,
		Listener:         e,
		Stopped:          m.stopped,
		Strict:           m.cfg.Strict,
	})
}

// buildConnSync builds the component that copies conntrack entries between the gateways of a site, so that connections
// survive a failover.
func (m *Mesh) buildConnSync() {
	cfg := connsync.Config{
		Self:        m.self,
		Report:      m.report,
		Registry:    m.registry,
		Revocations: m.db.Revocations,
		Peers:       m.peers,
		API:         m.api,
		Routes:      m.reconciler,
		Map:         m.cfg.Map,
	}
	cfg.Table = m.platform.conntrack(m.host)
	m.connsync = connsync.New(cfg)
}

// buildDNS builds the service that publishes this site's names and resolves the names of other sites.
func (m *Mesh) buildDNS() {
	cfg := names.Config{
		Self:         m.self,
		Report:       m.report,
		Registry:     m.registry,
		Policies:     m.db.Policies,
		Peers:        m.peers,
		API:          m.api,
		Streams:      m.streams,
		Routes:       m.reconciler,
		Host:         m.host,
		ACL:          m.acl,
		Map:          m.cfg.Map,
		Settings:     m.cfg.Names,
		Accept:       m.Settings().Imports,
		Strict:       m.cfg.Strict,
		ResolverFile: m.cfg.resolverFile(),
		OfferExit:    m.cfg.OfferExit,
		ExitNode:     m.cfg.ExitNode,

		ExitFallbacks:  slices.Clone(m.cfg.ExitFallbacks),
		ActiveExitNode: m.reconciler.ActiveExitNode,
	}
	if m.self.Certificate().Leaf { // a leaf must first open a session with the site that it queries
		cfg.Find = func(ctx context.Context, host string) { m.leaves.OpenSessionsFor(ctx, host) }
	}
	m.names = names.New(cfg)
}

// buildSessionServices builds the preshared-key exchange, the shaper and the health check of WireGuard sessions.
func (m *Mesh) buildSessionServices() {
	m.psk = psk.New(psk.Config{
		Self:     m.self,
		Report:   m.report,
		Activity: m.activity,
		Registry: m.registry,
		Peers:    m.peers,
		API:      m.api,
		Paths:    m.prober,
		Device:   m.presharer(),
		Control:  m.control,
	})
	m.shaping = shaping.New(shaping.Config{
		Report:   m.report,
		Registry: m.registry,
		Prober:   m.prober,
		Port:     m.port,
		Egress:   m.egress,
		Queues:   wgdev.QueuesOf(m.device),
	}, m.cfg.Shaping)
	m.health = health.New(health.Config{
		Self:        m.self,
		Report:      m.report,
		Registry:    m.registry,
		Revocations: m.db.Revocations,
		Device:      m.device,
		Prober:      m.prober,
		Keys:        m.psk,
		Control:     m.control,
	})
}

// presharer returns the device's interface for preshared keys, or nil if the device has no preshared keys.
func (m *Mesh) presharer() wgdev.Presharer {
	if m.hooks.NoPresharedKeys {
		return nil
	}
	presharer, _ := m.device.(wgdev.Presharer)
	return presharer
}

// buildMeasurement builds the WAN emulation and the measurements.
func (m *Mesh) buildMeasurement() {
	m.wanemu = wanemu.New(wanemu.Config{
		Self:        m.self,
		Report:      m.report,
		Registry:    m.registry,
		Revocations: m.db.Revocations,
		Port:        m.port,
		Device:      m.device,
		API:         m.api,
		Reconciler:  m.reconciler,
		Allow:       m.cfg.ImpairAllow,
		Virtual:     m.cfg.ListenPacket != nil,
	})
	cfg := measure.Config{
		Self:       m.self,
		Report:     m.report,
		Registry:   m.registry,
		Peers:      m.peers,
		Port:       m.port,
		Prober:     m.prober,
		API:        m.api,
		Reconciler: m.reconciler,
		ACL:        m.acl,
		WANEmu:     m.wanemu,
		Stopped:    m.stopped,
		MTU:        m.cfg.MTU,
	}
	if m.cfg.Device == DeviceTUN { // the kernel sends the echo request, and knows a mapped host by its LAN address
		cfg.Echo = func(ctx context.Context, to netip.Addr) (time.Duration, error) {
			return measure.ICMPEcho(ctx, m.cfg.Map.ToLAN(to))
		}
	}
	m.measure = measure.New(cfg)
}

// buildDiagnosis builds the components behind meshd doctor.
func (m *Mesh) buildDiagnosis(e events) {
	m.overview = overview.New(overview.Config{
		Self:     m.self.ID,
		Report:   m.report,
		Activity: m.activity,
		Registry: m.registry,
		Peers:    m.peers,
		API:      m.api,
		Changed:  e.AnnouncementChanged,
	})
	m.diagnose = diagnose.New(diagnose.Config{
		Port:       m.port.LocalPort(),
		Self:       m.self,
		Report:     m.report,
		Registry:   m.registry,
		API:        m.api,
		Prober:     m.prober,
		Reconciler: m.reconciler,
		ACL:        m.acl,
		Host:       m.host,
		Site:       m.site,
		Device:     m.device,
		Network:    m.platform.network(m),
		Map:        m.cfg.Map,
		Clock:      m.cfg.Now,
		Started:    m.started,
		Interface:  m.cfg.Interface,
		MTU:        m.cfg.MTU,
		Probe:      m.measure.Probe,
		Excluded:   m.publisher.Excluded,
	})
}
